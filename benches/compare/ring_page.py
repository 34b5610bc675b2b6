#!/usr/bin/env python3
"""Updates the tables and pictures of docs/ring-benchmark.md, including the picture in the README.

    benches/compare/ring_page.py                   # builds ringcached-bench first
    benches/compare/ring_page.py --program PATH    # uses a release build that you already have

The page itself says what to run: each `sh` block that holds a single `ringcached-bench ring` command.
The `text` blocks and the pictures that follow a command are replaced by its results."""

import re
import shlex
import shutil
import subprocess
import tempfile
from pathlib import Path

from harness import ROOT, script

PAGE = ROOT / "docs/ring-benchmark.md"

PART = re.compile(
    r"^```sh\nringcached-bench (?P<arguments>ring.*)\n```$"
    r"|^```text\n(?P<output>(?:.*\n)*?)```$"
    r"|\((?P<picture>pictures/ring-benchmark(?:-(?P<chart>[\w-]+))?\.svg)\)",
    re.MULTILINE,
)
TABLE = re.compile(r"^(?:With .*:\n\n)?(?P<rows>NODES  .*\n(?:\n? *[\d,]+  .*\n)+)", re.MULTILINE)


def build():
    subprocess.run(["cargo", "build", "--release", "--workspace"], cwd=ROOT, check=True)
    return Path(script.release_binary()).with_name("ringcached-bench")


def run(program, arguments, charts):
    """Returns what the page shows of a run: its tables, with their titles if there are several."""
    print(f"ringcached-bench {arguments}", flush=True)
    # A picture must not come from an earlier command.
    for chart in Path(charts).iterdir():
        chart.unlink()
    command = [program, *shlex.split(arguments), "--svg", charts]
    output = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    tables = list(TABLE.finditer(output))
    return tables[0]["rows"] if len(tables) == 1 else "\n".join(table[0] for table in tables)


def main():
    parser = script.argument_parser(__doc__)
    parser.add_argument("--program", metavar="PATH", type=Path, help="path of ringcached-bench")
    program = (parser.parse_args().program or build()).resolve()
    output = None

    with tempfile.TemporaryDirectory() as charts:

        def update(part):
            nonlocal output
            if part["arguments"]:
                output = run(program, part["arguments"], charts)
            elif part["picture"]:
                shutil.copyfile(
                    Path(charts, f"{part['chart'] or 'overview'}.svg"),
                    PAGE.parent / part["picture"],
                )
            else:
                return f"```text\n{output}```"
            return part[0]

        PAGE.write_text(PART.sub(update, PAGE.read_text()))


if __name__ == "__main__":
    script.run(main)
