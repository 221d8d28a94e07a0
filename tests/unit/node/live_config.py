"""The `keeper.toml` of a live keeper with a password file."""

FILE = """[node]
mode = "live"
password_file = "password"
[p2p]
listen = "/ip4/127.0.0.1/tcp/1"
[http]
port = 1
[chains.1]
rpc = ["http://127.0.0.1:1"]
"""
