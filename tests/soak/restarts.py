#!/usr/bin/env python3
"""Stops and kills the three nodes of the README, and starts them again with the same commands.

They have to end up as one cluster, and none may return a value that was overwritten.

    tests/soak/restarts.py                     # every choice of nodes, in every order
    tests/soak/restarts.py --orders 0,210 --pause-s 120
"""

import contextlib
import itertools
import json
import tempfile
import time
from pathlib import Path

from harness import Client, Failed, Process, network, note, script, wait_until

COMMANDS = ([], ["--join", "127.0.0.1:7946"], ["--join", "127.0.0.1:7946"])
ORDERS = ["".join(order) for count in (1, 2, 3) for order in itertools.permutations("012", count)]
KEYS = [f"key-{number}" for number in range(50)]


class Terminal(Process):
    """Runs one of the commands. The node picks its own ports and its name."""

    def __init__(self, program, number, folder):
        self._ready_file = folder / f"{number}.ready"
        self._pid_file = folder / f"{number}.pid"
        files = [f"--ready-file={self._ready_file}", f"--pidfile={self._pid_file}"]
        super().__init__([program, *COMMANDS[number], *files], log_file=folder / f"{number}.log")
        self.wait_until("it has its ports", self._pid_file.exists)

    def end(self, how):
        getattr(self, how)()
        self._ready_file.unlink(missing_ok=True)
        self._pid_file.unlink(missing_ok=True)

    def start_again(self):
        self.start()
        self.wait_until("it has its ports", self._pid_file.exists)

    def ready(self):
        self.wait_until("it serves", self._ready_file.exists)
        return json.loads(self._ready_file.read_text())

    def connect(self):
        return Client(self.ready()["client"])

    def write(self, value):
        with self.connect() as client:
            client.set_many([(key, value) for key in KEYS])

    def expect(self, value):
        with self.connect() as client:
            if old := {client.get(key) for key in KEYS} - {value, None}:
                raise Failed(f"read {old} after writing {value}")

    def knows_all(self):
        with self.connect() as client:
            stats = client.stats("cluster")
        owners = sum(name.endswith(":slots_primary") for name in stats)
        return owners == int(stats["members"]) == len(COMMANDS) and stats["ring_phase"] == "settled"


def wait_for_one_cluster(terminals):
    wait_until("the nodes are one cluster", lambda: all(map(Terminal.knows_all, terminals)))


def restart(terminals, chosen, how, pause_s):
    terminals[0].write("old")
    for terminal in chosen:
        terminal.end(how)
    time.sleep(pause_s)
    for terminal in chosen:
        terminal.start_again()
    chosen[0].write("new")
    for terminal in terminals:
        terminal.expect("new")
    wait_for_one_cluster(terminals)
    for terminal in terminals:
        terminal.expect("new")


def check_strangers(program, terminals, folder):
    """An unrelated node that gets the ports of a stopped member must not get its name."""
    ready_file = folder / "stranger.ready"
    for terminal, flags in (terminals[2], []), (terminals[0], ["--port=22222"]):
        member = terminal.ready()
        terminal.end("stop")
        with Process([program, *flags, f"--ready-file={ready_file}"]) as process:
            process.wait_until("it serves", ready_file.exists)
            stranger = json.loads(ready_file.read_text())
            process.stop()
        if stranger["peer"] != member["peer"] or stranger["node_id"] == member["node_id"]:
            raise Failed(f"{stranger} has followed {member}")
        terminal.start_again()
        wait_for_one_cluster(terminals)


def main():
    parser = script.argument_parser(__doc__)
    script.add_program_argument(parser)
    parser.add_argument("--orders", type=script.some_of(ORDERS), default=ORDERS)
    parser.add_argument("--pause-s", type=float, default=0)
    options = parser.parse_args()
    network.isolate()
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        terminals = [
            stack.enter_context(Terminal(options.ringcached, number, Path(folder)))
            for number in range(len(COMMANDS))
        ]
        wait_for_one_cluster(terminals)
        check_strangers(options.ringcached, terminals, Path(folder))
        for order, how in itertools.product(options.orders, ("stop", "kill")):
            note(f"{how} and start {', '.join(order)}")
            restart(terminals, [terminals[int(number)] for number in order], how, options.pause_s)


if __name__ == "__main__":
    script.run(main)
