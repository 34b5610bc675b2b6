"""What the scenarios of faults.py yield."""

from typing import NamedTuple


class Figure(NamedTuple):
    """A row of the table."""

    event: str
    measured: str
    result: str
    # Limits on timing, memory and traffic that were exceeded. They depend on the machine.
    missed_goals: tuple[str, ...] = ()
