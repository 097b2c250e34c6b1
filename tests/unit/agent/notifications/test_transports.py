"""Each kind of target against a real receiver on loopback: SMTP with TLS and a password, the host's sendmail, HTTP."""

import asyncio
import base64
import datetime
import logging
import select
import socket
import ssl
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from email import message_from_bytes, policy
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiosmtpd.smtp import SMTP, AuthResult, LoginPassword

from agent.notifications import dispatcher, transports
from agent.notifications.config import Entry
from agent.notifications.dispatcher import Dispatcher
from agent.notifications.matching import Notification
from agent.notifications.transports import Sender, send
from agent.pki import certificates
from kvorum.errors import ConfigError, Refused, Unreachable

NOTE = Notification(
    severity="error",
    title='Task "x" failed',
    message="no disk\nsorry\n",
    time_s=1_700_000_000.0,
    fields={"type": "task"},
)
SENDER = Sender("n1", {"root@pam": "root@example.com"})
PASSWORD = "correct horse"


class Mailbox:
    def __init__(self) -> None:
        self.mails: list[tuple[list[str], Any]] = []

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:
        self.mails.append((envelope.rcpt_tos, message_from_bytes(envelope.content, policy=policy.default)))
        return "250 OK"


def authenticate(server: Any, session: Any, envelope: Any, mechanism: str, data: Any) -> AuthResult:
    is_good = isinstance(data, LoginPassword) and (data.login, data.password) == (b"kvorum", PASSWORD.encode())
    return AuthResult(success=is_good, handled=False)


@pytest.fixture(scope="module")
def context(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ssl.SSLContext]:
    """Yield the server context; clients trust its CA via SSL_CERT_FILE."""
    now, directory = datetime.datetime.now(datetime.UTC), tmp_path_factory.mktemp("tls")
    ca, key = certificates.make_authority("test", now=now), certificates.new_key()
    request = certificates.make_request(key, "localhost")
    signed = certificates.sign_gateway(request, ca, names=["localhost"], addresses=["127.0.0.1"], now=now)
    (directory / "server.pem").write_bytes(certificates.key_to_pem(key) + signed)
    (directory / "ca.pem").write_bytes(ca.certificate)
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    made.load_cert_chain(directory / "server.pem")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(directory / "ca.pem"))
        yield made


@asynccontextmanager
async def mail_server(ssl_context: ssl.SSLContext | None = None, **options: Any) -> AsyncIterator[tuple[Mailbox, str]]:
    box = Mailbox()
    listener = await asyncio.get_running_loop().create_server(
        lambda: SMTP(box, hostname="localhost", **options), "127.0.0.1", 0, ssl=ssl_context
    )
    try:
        yield box, str(listener.sockets[0].getsockname()[1])
    finally:
        listener.close()


def post(port: str, **more: str) -> Entry:
    options = {
        "server": "localhost",
        "port": port,
        "from-address": "kvorum@example.com",
        "mailto-user": "root@pam",
        **more,
    }
    return Entry("smtp", "post", {key.replace("_", "-"): [value] for key, value in options.items()})


async def test_smtp_with_starttls_and_password(context: ssl.SSLContext) -> None:
    options = {"tls_context": context, "require_starttls": True, "authenticator": authenticate, "auth_required": True}
    async with mail_server(**options) as (box, port):
        target = post(port, mode="starttls", username="kvorum", password=PASSWORD, author="Night shift")
        await send(target, NOTE, SENDER)
        with pytest.raises(Refused, match=r"SMTP authentication at .* failed") as caught:
            await send(post(port, mode="starttls", username="kvorum", password="wrong horse"), NOTE, SENDER)
        assert "horse" not in str(caught.value)
    ((recipients, mail),) = box.mails
    assert recipients == ["root@example.com"]
    assert (mail["Subject"], mail["From"]) == (NOTE.title, "Night shift <kvorum@example.com>")
    assert mail.get_content().splitlines() == NOTE.message.splitlines()


async def test_only_temporary_smtp_errors_are_retryable(monkeypatch: pytest.MonkeyPatch) -> None:
    async with mail_server() as (box, port):
        for code, error in ((450, Unreachable), (550, Refused)):

            async def refuse(*_: Any, code: int = code) -> str:
                return f"{code} not now"

            monkeypatch.setattr(box, "handle_RCPT", refuse, raising=False)
            with pytest.raises(error, match="rejected all recipients"):
                await send(post(port, mode="insecure"), NOTE, SENDER)


async def test_slow_smtp_server_receives_mail_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transports, "TIMEOUT_S", 0.5)
    async with mail_server() as (box, port):
        take = box.handle_DATA

        async def look(*given: Any) -> str:
            await asyncio.sleep(1.0)
            return await take(*given)

        monkeypatch.setattr(box, "handle_DATA", look)
        await send(post(port, mode="insecure"), NOTE, SENDER)
    assert len(box.mails) == 1


async def test_untrusted_smtp_server_gets_no_mail(context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SSL_CERT_FILE")
    async with mail_server(ssl_context=context) as (box, port):
        with pytest.raises(Unreachable, match="certificate cannot be verified"):
            await send(post(port), NOTE, SENDER)
    assert box.mails == []


async def test_a_mail_goes_through_the_hosts_sendmail(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with mail_server() as (box, port):
        settings = tmp_path / ".msmtprc"
        settings.write_text(f"account default\nhost 127.0.0.1\nport {port}\nfrom root@n1\n")
        settings.chmod(0o600)
        monkeypatch.setenv("HOME", str(tmp_path))
        monkeypatch.setattr(transports, "SENDMAIL", "/usr/bin/msmtp")
        await send(Entry("sendmail", "post", {"mailto": ["a@example.com", "b@example.com"]}), NOTE, SENDER)
    ((recipients, mail),) = box.mails
    assert recipients == ["a@example.com", "b@example.com"] and mail["From"] == "Kvorum <root@n1>"


class Hook:
    """An HTTP server that returns `status` and records requests."""

    def __init__(self) -> None:
        self.status = 200
        self.asked: list[tuple[str, str, dict[str, str], str]] = []

    async def handle(self, request: web.BaseRequest) -> web.Response:
        self.asked.append((request.method, request.path, dict(request.headers), await request.text()))
        return web.Response(status=self.status, headers={"Location": "/elsewhere"})


@asynccontextmanager
async def http_server() -> AsyncIterator[tuple[Hook, str]]:
    hook = Hook()
    server = web.Server(hook.handle, access_log=None)
    listener = await asyncio.get_running_loop().create_server(server, "127.0.0.1", 0)
    try:
        yield hook, f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
    finally:
        listener.close()
        await server.shutdown(1.0)


def packed(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


async def test_webhook_templates_are_rendered() -> None:
    async with http_server() as (hook, url):
        target = Entry(
            "webhook",
            "chat",
            {
                "url": [url + "/{{ secrets.path }}/{{ url-encode fields.type }}"],
                "method": ["put"],
                "header": [f"name=X-Level,value={packed('{{ severity }}')}"],
                "body": [packed('{"text": "{{ escape title }}: {{ escape message }}", "at": {{ timestamp }}}')],
                "secret": [f"name=path,value={packed('hush')}"],
            },
        )
        await send(target, NOTE, SENDER)
        ((method, path, headers, body),) = hook.asked
        assert (method, path, headers["X-Level"]) == ("PUT", "/hush/task", "error")
        assert body == '{"text": "Task \\"x\\" failed: no disk\\nsorry\\n", "at": 1700000000}'
        # No redirects: the URL may contain a secret.
        hook.status = 302
        with pytest.raises(Refused, match="returned HTTP 302"):
            await send(target, NOTE, SENDER)
        assert len(hook.asked) == 2


async def test_gotify_request_has_token_and_priority() -> None:
    async with http_server() as (hook, url):
        await send(Entry("gotify", "phone", {"server": [url + "/"], "token": ["abc"]}), NOTE, SENDER)
    ((method, path, headers, body),) = hook.asked
    assert (method, path, headers["X-Gotify-Key"]) == ("POST", "/message", "abc")
    assert '"priority": 9' in body


async def test_retries_are_bounded_and_log_no_secrets(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.DEBUG)
    async with http_server() as (hook, url):
        secret = {
            "secret": [f"name=path,value={packed('hush')}"],
            "method": ["get"],
            "url": [url + "/{{ secrets.path }}"],
        }
        entries = {"chat": Entry("webhook", "chat", secret), "all": Entry("matcher", "all", {"target": ["chat"]})}

        async def load() -> Any:
            return entries, SENDER

        hook.status = 503
        subject = Dispatcher(load, pauses_s=(0.0, 0.0))
        await subject.notify(NOTE)
        await asyncio.gather(*subject._under_way)
        assert len(hook.asked) == 3
        hook.status = 404
        await subject.notify(NOTE)
        await asyncio.gather(*subject._under_way)
        assert len(hook.asked) == 4
    assert "(attempt 3)" in caplog.text and "returned HTTP 404" in caplog.text
    assert "hush" not in caplog.text


async def test_invalid_matcher_does_not_drop_notification(caplog: pytest.LogCaptureFixture) -> None:
    sent = []

    async def load() -> Any:
        rules = {"match-calendar": ["*-*-* 8:00"], "match-field": ["regex:type=("]}
        matchers = {key: Entry("matcher", key, {"target": ["chat"], key: rule}) for key, rule in rules.items()}
        return {**matchers, "chat": Entry("webhook", "chat")}, SENDER

    async def note(target: Entry, notification: Notification, _sender: Sender) -> None:
        sent.append(target.name)

    subject = Dispatcher(load, send=note)
    await subject.notify(NOTE)
    await asyncio.gather(*subject._under_way)
    assert sent == ["chat"] and "invalid time range" in caplog.text and "invalid regular expression" in caplog.text


async def test_corrupt_config_falls_back_to_last_good_one() -> None:
    sent, answers = [], [{"chat": Entry("webhook", "chat"), "all": Entry("matcher", "all", {"target": ["chat"]})}]

    async def load() -> Any:
        if not answers:
            raise ConfigError("this line is no UTF-8 text", path="notifications.cfg", line=1)
        return answers.pop(), SENDER

    async def note(target: Entry, _notification: Notification, _sender: Sender) -> None:
        sent.append(target.name)

    subject = Dispatcher(load, send=note)
    for _ in range(2):
        await subject.notify(NOTE)
        await asyncio.gather(*subject._under_way)
    assert sent == ["chat", "chat"]


async def test_hung_target_does_not_block_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dispatcher, "PENDING_MAX", 3)
    sent = []

    async def load() -> Any:
        targets = {name: Entry("gotify", name) for name in ("dead", "phone")}
        return {**targets, "all": Entry("matcher", "all", {"target": [*targets]})}, SENDER

    async def note(target: Entry, _notification: Notification, _sender: Sender) -> None:
        if target.name == "dead":
            await asyncio.Event().wait()
        sent.append(target.name)

    subject = Dispatcher(load, send=note)
    for _ in range(5):
        await subject.notify(NOTE)
        await asyncio.sleep(0)
        await asyncio.sleep(0)
    assert (sent, subject.dropped) == (["phone"] * 5, 2)
    await subject.close()


async def test_hung_mail_servers_do_not_exhaust_thread_pool() -> None:
    silent = socket.create_server(("127.0.0.1", 0), backlog=128)
    target = post(str(silent.getsockname()[1]), mode="insecure")
    sending = [asyncio.create_task(send(target, NOTE, SENDER)) for _ in range(64)]
    try:
        await asyncio.sleep(0.1)
        async with asyncio.timeout(10):
            await asyncio.to_thread(str)
    finally:
        for one in sending:
            one.cancel()
        await asyncio.gather(*sending, return_exceptions=True)
        while select.select([silent], [], [], 0.2)[0]:
            silent.accept()[0].close()
        silent.close()


async def test_non_ascii_smtp_password_is_rejected_and_not_shown() -> None:
    options = {"authenticator": authenticate, "auth_require_tls": False}
    async with mail_server(**options) as (_, port):
        with pytest.raises(Refused, match="contains unsupported characters") as caught:
            await send(post(port, mode="insecure", username="kvorum", password="h\u00fcsh"), NOTE, SENDER)
    assert caught.value.__cause__ is None


async def test_target_needs_a_recipient() -> None:
    with pytest.raises(Refused, match="no user of this target"):
        await send(Entry("smtp", "post", {"mailto-user": ["x@pam"], "server": ["x"]}), NOTE, SENDER)
    assert transports.fill("{{ nothing }}{{ title }}", {"title": "{{ severity }}"}) == "{{ severity }}"
