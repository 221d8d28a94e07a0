"""Alerts arrive as the same text at Telegram, Discord and Slack, through Apprise's real plug-ins.

The stand-in keeps each service's published limits and reads its markup.
"""

import html
import json
import re

import pytest
import requests

from keeper.node.monitoring import notifier
from tests.support.servers.loopback_server import LoopbackServer, QuietHandler

pytestmark = pytest.mark.filterwarnings("ignore:.imghdr. is deprecated")
RECEIVERS = {
    "telegram": "tgram://123456789:abcdefg_hijklmnop/987654321",
    "discord": f"discord://{'1' * 18}/{'a' * 64}",
    "slack": "slack://T1JJ3T3L2/A1BRTD4JD/TIiajkdnlazkcOXrIdevi7",
}
ERRORS = (
    "missing trie node 0x12 (path ) <nil>",
    "mempool min fee not met, 141 < 1410",
    "<html><head><title>502 Bad Gateway</title></head><body><center>nginx</center></body></html>",
    '<a href="http://example.invalid">renew</a> or [renew](http://example.invalid) &lt; & >',
    "@everyone @here <@123> <@&5> <!channel> *a* _b_ ~c~ ||d|| `e` \\*\n# f\n> g",
    "keeper guard add 0x1 --venue aave_v3@base",
)


def telegram(message):
    """In the mode HTML, only some tags are allowed, and the limit is 4,096 visible characters."""
    text = re.sub("</?b>", "", message["text"])
    assert message["parse_mode"] == "HTML"
    assert "<" not in text
    assert len(html.unescape(text)) <= 4_096
    return html.unescape(text)


def discord(message):
    """A message has at most 2,000 characters of Markdown, and a backslash escapes a character."""
    text = message["content"]
    assert len(text) <= 2_000
    assert not re.search(r"@everyone|@here|<@&?\d", text)
    assert not re.search(r"(?m)[*_~|`\[<]|^[#>]", re.sub(r"\\.", "x", text))
    return re.sub(r"\\(.)", r"\1", text)


def slack(message):
    """An unescaped "<" begins a link or a mention, also in text that is not `mrkdwn`."""
    (part,) = message["attachments"]
    assert not message["mrkdwn"]
    assert "<" not in part["title"] + part["text"]
    return html.unescape(f"{part['title']} {part['text']}")


class Chat(QuietHandler):
    def do_POST(self):
        message = json.loads(self.read_body())
        try:
            self.server.shown.append(self.server.read(message))
            status, answer = 200, b"ok" if "slack" in self.path else b'{"ok": true}'
        except AssertionError:
            status, answer = 400, b'{"ok": false}'
        self.reply(status, answer)


@pytest.fixture(params=[telegram, discord, slack])
def shown(request, monkeypatch):
    """Return a function that sends a body, and returns what the receiver shows of it."""
    send = requests.Session.request
    with LoopbackServer(Chat) as chat:
        chat.read, chat.shown = request.param, []

        def on_loopback(session, method, url, **options):
            session.trust_env = False
            local = url.replace("https://", f"http://127.0.0.1:{chat.server_port}/")
            return send(session, method, local, **options)

        def notify(body):
            assert notifier.send([RECEIVERS[chat.read.__name__]], "Alert", body)
            return chat.shown.pop().replace("\N{ZERO WIDTH SPACE}", "").removeprefix("Alert")

        monkeypatch.setattr(requests.Session, "request", on_loopback)
        yield notify


@pytest.mark.slow
def test_a_quoted_error_arrives_whole_as_text(shown):
    for error in ERRORS:
        assert shown(error).split() == error.split()


@pytest.mark.parametrize("filler", ["long ", "<", "*", "@here "])
def test_a_long_error_keeps_its_beginning_and_the_remedy(shown, filler):
    words = shown(f"Cause {filler * 5_000}\nRemedy").split()
    assert (words[0], words[-1]) == ("Cause", "Remedy")
