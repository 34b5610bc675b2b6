/* Keeps the namespaces of a pod open. */
#include <unistd.h>

int main(void) {
    for (;;) pause();
}
