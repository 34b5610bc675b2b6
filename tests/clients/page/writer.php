<?php
// As writer.py.
function serve(callable $delete, callable $store): void
{
    while ($line = fgets(STDIN)) {
        $keys = explode(' ', trim($line));
        $verb = array_shift($keys);
        foreach ($keys as $key) {
            try {
                $verb === 'delete' ? $delete($key) : $store($key, 'new');
            } catch (Exception $error) {
                fwrite(STDERR, "$verb $key {$error->getMessage()}\n");
            }
        }
        echo "done\n";
    }
}
