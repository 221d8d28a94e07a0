"""Ports of a devnet."""

import socket
import subprocess
import sys

import pytest

from keeper.devnet.chains import free_port


@pytest.mark.slow
def test_no_port_is_given_twice() -> None:
    ports = [free_port() for _ in range(500)]
    assert len(set(ports)) == len(ports)


@pytest.mark.slow
def test_another_process_cannot_choose_a_port_that_is_not_open_yet() -> None:
    port = free_port()
    other = f"from keeper.devnet.port_claims import claim_port; print(claim_port({port}))"
    assert subprocess.check_output([sys.executable, "-c", other], text=True) == "False\n"
    socket.create_server(("127.0.0.1", port)).close()
