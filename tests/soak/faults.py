#!/usr/bin/env python3
"""Measures what clients see when nodes fail, restart, join and leave, for one or more builds side by side.

    cargo build --release
    tests/soak/faults.py --write                          # updates docs/reliability.md
    tests/soak/faults.py OLD/ringcached NEW/ringcached    # before and after
    tests/soak/faults.py --only clocks,death

Each result is the worst value observed. tests/soak/soak.py mixes the same faults at random for as long as you like.

death           One of three nodes is killed or frozen.
only_copy       A node is frozen, and its keys have no other copy.
deadline        A node is frozen, and requests have a short deadline.
all_owners      All owners of some keys are killed.
full_memory     Memory is full, some items are read constantly, and a node is killed.
restart         SIGTERM, followed by a restart.
replace         Nodes leave, and others join a moment later.
partition       One of three nodes is cut off for 8 s, while clients use the other two.
clocks          Wall clocks jump while nodes run. Then all are set back, followed by a rolling restart.
greedy_clients  Clients request a large value from a node that has to fetch it, 400 times in one get, and never read.

In the last three scenarios the cluster holds --items items, and clients check every reply. A stale read fails the
run. So does a miss, except during a failover, and a failed request during a join or a drain.

resize           Three nodes become five, and then three again.
rolling_restart  Each node is restarted before it loses its slots: after SIGKILL, and with a warm file.
loss             One of five nodes is killed for good. Once its copies are restored, so is another.

A join or a drain also has goals, which only a quiet machine and many items can meet. It at most doubles the p99,
moves at most 1.1 times the minimum, and takes at most 64 MiB of extra memory on any node.

Needs root, `unshare`, `iptables` and libfaketime. Linux only.
"""

from functools import partial

import rebalancing
import single_faults
from harness import ROOT, Failed, ServerError, docs, network, note, script

SINGLE_FAULTS = (
    single_faults.death,
    single_faults.only_copy,
    single_faults.deadline,
    single_faults.all_owners,
    single_faults.full_memory,
    single_faults.restart,
    single_faults.replace,
    single_faults.partition,
    single_faults.clocks,
    single_faults.greedy_clients,
)
REBALANCING = (rebalancing.resize, rebalancing.rolling_restart, rebalancing.loss)
SCENARIOS = {scenario.__name__: scenario for scenario in SINGLE_FAULTS + REBALANCING}
ITEMS = 1_000_000


def arguments():
    parser = script.argument_parser(__doc__)
    parser.add_argument(
        "programs",
        nargs="*",
        default=[script.release_binary()],
        help="servers (default: the release build)",
    )
    parser.add_argument(
        "--only", metavar="NAME,...", type=script.some_of(SCENARIOS), default=list(SCENARIOS)
    )
    parser.add_argument(
        "--items", metavar="N", type=int, default=ITEMS, help="default: %(default)s"
    )
    parser.add_argument("--strict", action="store_true", help="also fail if a goal is missed")
    parser.add_argument("--write", action="store_true", help="put the table into the docs")
    options = parser.parse_args()
    is_standard = options.only == list(SCENARIOS) and options.items == ITEMS
    if options.write and not (is_standard and len(options.programs) == 1):
        parser.error("--write needs a full run of one build, without --only and --items")
    return options


def measure(options, programs):
    """Returns the rows of the table, and what went wrong. A failed scenario doesn't stop the others."""
    results = {}
    failures = []
    for name in options.only:
        scenario = SCENARIOS[name]
        if scenario in REBALANCING:
            scenario = partial(scenario, items=options.items)
        for column, program in enumerate(programs):
            note(f"{name}: {program}")
            try:
                for event, measured, result, missed_goals in scenario(program):
                    note(f"{event}. {measured}: {result}")
                    results.setdefault((event, measured), [""] * len(programs))[column] = result
                    for goal in missed_goals:
                        note(f"missed a goal: {goal}")
                        if options.strict:
                            failures.append(f"`{name}` missed a goal with {program}: {goal}")
            except (Failed, OSError, ServerError) as error:
                failures.append(f"`{name}` failed with {program}: {error}")
    return [[*labels, *cells] for labels, cells in results.items()], failures


def main():
    options = arguments()
    programs = [script.built_program(program) for program in options.programs]
    network.isolate()
    rows, failures = measure(options, programs)
    builds = options.programs if len(programs) > 1 else ["Result"]
    table = script.markdown_table(["Event", "What we measured", *builds], rows, text_columns=2)
    print(table, flush=True)
    if failures:
        raise Failed("\n".join(failures))
    if options.write:
        text = f"{table}\n\n{docs.conditions(programs[0])}"
        docs.replace_figures(ROOT / "docs/reliability.md", "tests/soak/faults.py", text)


if __name__ == "__main__":
    script.run(main)
