"""The config file that all nodes of the soak share."""

import itertools

PREFIXES = (*(f"register-{client}-" for client in range(7)), "counter-", "swap-")
# A namespace that refuses writes can fill up, so some of them fail with "out of memory".
POLICIES = (
    {"copies": 1},
    {"copies": "hot"},
    {"max": "256k"},
    {"min": "5%"},
    {"max": "7%", "when-full": "refuse"},
    {"max-ttl": 2},
    {"copies": 1, "min": "5%"},
    {"copies": "hot", "max": "256k"},
)
DEFAULT_POLICIES = ({"copies": 1}, {"copies": "hot"}, {})


class Config:
    """Every change rewrites the file. The nodes have to be reloaded afterwards."""

    def __init__(self, path, copies, has_namespaces):
        self.path = path
        self._policies = {"untouched-": {"min": "5%"}}
        if has_namespaces:
            self._policies["default"] = {"copies": "hot"}
            self._policies.update(zip(PREFIXES, itertools.cycle(POLICIES)))
        self.set_copies(copies)

    def set_copies(self, count):
        self._copies = count
        self._write()

    def change_a_namespace(self, random):
        name = random.choice((*PREFIXES, "default"))
        self._policies[name] = random.choice(DEFAULT_POLICIES if name == "default" else POLICIES)
        self._write()

    def _write(self):
        lines = [f"copies = {self._copies}"]
        for name, policy in self._policies.items():
            settings = dict(policy) if name == "default" else {"prefix": name, **policy}
            if self._copies == 1:
                # Hot copies would keep a second owner.
                settings.pop("copies", None)
            lines.append(f"[namespaces.{name}]")
            lines += (f"{setting} = {value!r}" for setting, value in settings.items())
        self.path.write_text("\n".join(lines))
