<?php
// As probe.py.
const KEYS = 60;
const TRIES = 5;
const PAUSE_S = 3;

function probe(callable $read, callable $write): void
{
    $key = fn(int $number): string => "probe-" . getmypid() . "-$number";
    $failed = 0;
    $slowest = 0.0;
    $expect = function (callable $call, mixed $expected, string ...$arguments) use (&$failed, &$slowest): void {
        for ($try = 0; $try < TRIES; $try++) {
            $started = microtime(true);
            $found = $call(...$arguments);
            $slowest = max($slowest, microtime(true) - $started);
            if ($found === $expected) {
                return;
            }
            $failed++;
        }
        fwrite(STDERR, json_encode([$arguments, $found, $expected, error_get_last()['message'] ?? null]));
        exit(1);
    };
    for ($number = 0; $number < KEYS; $number++) {
        $expect($write, true, $key($number), 'before');
    }
    echo "ready\n";
    fgets(STDIN);
    $failed = 0;
    $slowest = 0.0;
    for ($number = 0; $number < KEYS; $number++) {
        $expect($read, 'before', $key($number));
        $expect($write, true, $key($number), 'after');
    }
    sleep(PAUSE_S);
    for ($number = 0; $number < KEYS; $number++) {
        $expect($read, 'after', $key($number));
    }
    echo $failed, ' ', round($slowest * 1000), "\n";
}
