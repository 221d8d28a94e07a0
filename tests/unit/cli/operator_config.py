"""An operator's `keeper.toml`, with a comment and a secret in an endpoint's URL."""

FILE = """[node]  # mine
mode = 'off'
[p2p]
listen = "/ip4/127.0.0.1/tcp/1"
[http]
port = 1
[chains.1]
rpc = ["http://127.0.0.1:1/secret"]
"""
