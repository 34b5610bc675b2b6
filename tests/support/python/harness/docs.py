"""The examples that users copy, so that tests run those rather than their own."""

import re

from .network import Host
from .script import ROOT


def code_blocks(page, language):
    return re.findall(rf"(?ms)^```{language}\n(.*?)^```$", (ROOT / page).read_text())


def haproxy_config(nodes):
    """The documented configuration, with these nodes as its servers."""
    config = re.sub(r"(?m)^ *server .*\n", "", (ROOT / "bin/deploy/haproxy.cfg").read_text())
    for node in nodes:
        # Where the documented port for health checks is right, it is under test too.
        check = (
            ""
            if node.host.admin_port == Host.admin_port
            else f" port {node.admin.rsplit(':', 1)[1]}"
        )
        config += f"    server {node.name} {node.address}{check}\n"
    return config
