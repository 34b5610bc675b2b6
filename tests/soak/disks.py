"""Flash files whose disks misbehave now and then, whatever else is going on."""

import itertools
import random
import threading
from pathlib import Path

from harness.process import output
from harness.script import require_installed

FLASH_MIB = 32
# New nodes take turns. With the first policy, nearly all values go to flash within a second or two, so that
# the checked ones are read from there. That leaves the memory empty, whereas the default one keeps it full.
POLICIES = (["--extended=ext_item_size=1,ext_item_age=1"], [])
# The letters of faulty_disk.c. A disk works in half of its spells.
SPELLS = "shef...."
SPELL_S_MAX = 4


class FaultyDisks:
    """Changes what one of the disks does every moment, for as long as it is entered.

    With `only_one`, that is always the disk of the same node, until it is removed.
    """

    def __init__(self, folder, seed, only_one):
        require_installed("cc")
        self.library = folder / "faulty_disk.so"
        source = Path(__file__).with_name("faulty_disk.c")
        output(["cc", "-O2", "-Wall", "-Werror", "-shared", "-fPIC", "-o", self.library, source])
        self._folder = folder
        self._random = random.Random(seed)
        self._policies = itertools.cycle(POLICIES[:1] if only_one else POLICIES)
        self._only_one = only_one
        self._states = []
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *error):
        self._stopping.set()
        self._thread.join()

    def add(self, name):
        """Returns the flags and the environment for a new node."""
        state = self._folder / f"{name}.disk"
        state.write_text(".")
        self._states.append(state)
        flags = [f"--flash={self._folder / name}.flash:{FLASH_MIB}m", *next(self._policies)]
        return flags, {"FAULTY_DISK": str(state)}

    def remove(self, name):
        with self._lock:
            self._states.remove(self._folder / f"{name}.disk")
        for suffix in "disk", "flash":
            (self._folder / f"{name}.{suffix}").unlink()

    def _run(self):
        while not self._stopping.wait(self._random.uniform(0, SPELL_S_MAX / 4)):
            with self._lock:
                if states := self._states[:1] if self._only_one else self._states:
                    self._random.choice(states).write_text(self._random.choice(SPELLS))
