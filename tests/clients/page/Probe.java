// As probe.py.
import java.util.concurrent.Callable;
import java.util.function.Function;
import net.spy.memcached.MemcachedClient;

class Probe {
    static final int KEYS = 60;
    static final int TRIES = 5;
    static final int PAUSE_MS = 3000;
    static final String KEY = "probe-" + ProcessHandle.current().pid() + "-";
    static int failed;
    static long slowestNs;

    interface Write {
        boolean call(String key, String value) throws Exception;
    }

    static void expect(Object expected, Callable<Object> call) {
        Object found = null;
        for (int attempt = 0; attempt < TRIES; attempt++) {
            long started = System.nanoTime();
            try {
                found = call.call();
            } catch (Exception error) {
                found = error;
            }
            slowestNs = Math.max(slowestNs, System.nanoTime() - started);
            if (expected.equals(found)) return;
            failed++;
        }
        System.err.println(found + ", not " + expected);
        System.exit(1);
    }

    public static void main(String[] arguments) throws Exception {
        MemcachedClient client = Cache.connect();
        probe(client::get, (key, value) -> client.set(key, 60, value).get());
    }

    static void probe(Function<String, Object> read, Write write) throws Exception {
        for (int number = 0; number < KEYS; number++) {
            String key = KEY + number;
            expect(true, () -> write.call(key, "before"));
        }
        System.out.println("ready");
        System.in.read();
        failed = 0;
        slowestNs = 0;
        for (int number = 0; number < KEYS; number++) {
            String key = KEY + number;
            expect("before", () -> read.apply(key));
            expect(true, () -> write.call(key, "after"));
        }
        Thread.sleep(PAUSE_MS);
        for (int number = 0; number < KEYS; number++) {
            String key = KEY + number;
            expect("after", () -> read.apply(key));
        }
        System.out.println(failed + " " + slowestNs / 1_000_000);
        System.exit(0);
    }
}
