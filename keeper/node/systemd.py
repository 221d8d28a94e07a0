"""Generate the systemd unit that starts, restarts and confines a keeper.

The unit can read the system and write only the home, the keeper's data directory. A test checks it
with `systemd-analyze`.
"""

import sys
from pathlib import Path

from keeper.common.errors import ConfigError
from keeper.settings.config import SYSTEMD_CREDENTIAL

MAX_OPEN_FILES = 65_536
"""The open file limit: one per peer, endpoint and browser connection, plus the database."""
TEMPLATE = """\
[Unit]
Description=Flowkeeper keeper in {home}
Wants=network-online.target
After=network-online.target time-sync.target

[Service]
Type=exec
User={user}
WorkingDirectory={home}
ExecStart={command} run --home {home} --log-json
Restart=on-failure
RestartSec=5
TimeoutStopSec=30
LimitNOFILE={files}
OOMScoreAdjust=-500
# If the kernel kills a policy for lack of memory, the keeper continues.
OOMPolicy=continue
UMask=0077
{credential}
# The keeper can write only to its data directory. Its policy sandbox needs namespaces.
ProtectSystem=strict
ProtectHome=read-only
ReadWritePaths={home}
PrivateTmp=yes
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
NoNewPrivileges=yes
CapabilityBoundingSet=
AmbientCapabilities=
LockPersonality=yes
RemoveIPC=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX AF_NETLINK
RestrictNamespaces=user net
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
# Policies confine themselves with these calls, which @system-service lacks in systemd 252.
SystemCallFilter=landlock_create_ruleset landlock_add_rule landlock_restrict_self seccomp
SystemCallFilter=~@privileged
SystemCallErrorNumber=EPERM

[Install]
WantedBy=multi-user.target
"""


def render(home: Path, user: str, password: Path | None = None) -> str:
    """Return the unit of a home.

    Args:
        home: an absolute path.
        user: the owner of the home, who runs the keeper.
        password: a root-only file, which systemd passes to this keeper as a credential.

    Raises:
        ConfigError: a path has a character with a special meaning in unit files.
    """
    for path in (home, password, Path(sys.executable)):
        if path is not None and any(
            character.isspace() or character in "%\\\"'$" for character in str(path)
        ):
            raise ConfigError(
                "this path cannot be used in a systemd unit",
                where=str(path),
                remedy="choose one without spaces, quotes, backslashes, % and $",
            )
    return TEMPLATE.format(
        home=home,
        user=user,
        command=f"{sys.executable} -m keeper",
        files=MAX_OPEN_FILES,
        credential="" if password is None else f"LoadCredential={SYSTEMD_CREDENTIAL}:{password}\n",
    )


def password_of(unit: Path) -> str:
    """Return the password file that an installed unit passes to its keeper, if any."""
    text = unit.read_text(errors="replace") if unit.is_file() else ""
    return text.partition(f"\nLoadCredential={SYSTEMD_CREDENTIAL}:")[2].partition("\n")[0]
