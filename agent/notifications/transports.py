"""Single delivery attempts by sendmail, SMTP, webhook or Gotify.

To protect secrets, errors omit URLs and message text, certificates are verified, and redirects are not followed.
"""

import asyncio
import json
import logging
import os
import smtplib
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import UTC, datetime
from email.errors import MessageError
from email.headerregistry import Address
from email.message import EmailMessage
from email.utils import format_datetime, make_msgid, parseaddr

from agent.host.commands import run
from kvorum.errors import CommandFailed, InvalidInput, Refused, Unreachable

from .config import Entry, check_templates, decoded, read_pair
from .matching import Notification
from .templates import fill

log = logging.getLogger(__name__)

TIMEOUT_S = 20.0
# Servers may filter a message before accepting it, and timing out early causes duplicates (RFC 5321, 4.5.3.2.6).
SMTP_DATA_TIMEOUT_S = 120.0
SENDMAIL = "/usr/sbin/sendmail"
# A dedicated pool, so that hung mail servers cannot exhaust the agent's other threads.
_threads = ThreadPoolExecutor(4, thread_name_prefix="smtp")
_PORTS = {"insecure": 25, "starttls": 587, "tls": 465}
# Gotify priorities range from 0 to 10. Clients play a sound from 5 or 8 upwards.
_PRIORITIES = {"info": 1, "notice": 3, "warning": 5, "error": 9, "unknown": 3}


@dataclass(frozen=True, slots=True)
class Sender:
    """Mail context: the sending host name and the cluster users' email addresses."""

    host: str
    addresses: Mapping[str, str] = field(default_factory=dict)


async def send(target: Entry, notification: Notification, sender: Sender) -> None:
    """Send a notification to one target. Raises Refused for a permanent failure; other errors may be transient."""
    async with asyncio.timeout(TIMEOUT_S * 1.5 + (SMTP_DATA_TIMEOUT_S if target.kind == "smtp" else 0.0)):
        await _TRANSPORTS[target.kind](target, notification, sender)


def mail(target: Entry, notification: Notification, sender: Sender) -> EmailMessage:
    """Build the email. Raises Refused if it has no recipients or an address is invalid."""
    users = [sender.addresses.get(user, "") for user in target.all("mailto-user")]
    to = [address for address in dict.fromkeys([*target.all("mailto"), *users]) if address]
    if not to:
        raise Refused(
            "no user of this target has a mail address", remedy="set one: kvorum user set USER --email ADDRESS"
        )
    message = EmailMessage()
    message["Subject"] = " ".join(notification.title.split())
    address = target.one("from-address") or f"root@{sender.host}"
    try:
        message["From"] = Address(target.one("author") or "Kvorum", addr_spec=parseaddr(address)[1])
        message["To"] = ", ".join(to)
    except (ValueError, IndexError, MessageError) as error:
        raise Refused(
            f"target '{target.name}' has an invalid email address", remedy="see 'kvorum notification list'"
        ) from error
    message["Date"] = format_datetime(datetime.fromtimestamp(notification.time_s, UTC))
    message["Message-ID"] = make_msgid(domain=sender.host)
    # Suppresses out-of-office replies.
    message["Auto-Submitted"] = "auto-generated"
    message.set_content(notification.message)
    return message


async def _by_sendmail(target: Entry, notification: Notification, sender: Sender) -> None:
    message = mail(target, notification, sender)
    argv = [SENDMAIL, "-i", "-f", parseaddr(message["From"])[1], "--", *_recipients(message)]
    try:
        await run(
            argv,
            timeout_s=TIMEOUT_S,
            input=message.as_bytes(),
            remedy="install a mail server, or use a target of type smtp",
        )
    except CommandFailed as error:
        raise CommandFailed(error.message, remedy=error.remedy) from error


async def _by_smtp(target: Entry, notification: Notification, sender: Sender) -> None:
    message = mail(target, notification, sender)
    await asyncio.get_running_loop().run_in_executor(_threads, deliver, target, message)


def deliver(target: Entry, message: EmailMessage) -> None:
    """Send a message over SMTP. Blocking. Raises Refused or Unreachable."""
    mode = target.one("mode", "tls")
    server, port = target.one("server"), int(target.one("port") or _PORTS[mode])
    context = ssl.create_default_context()
    try:
        if mode == "tls":
            connection: smtplib.SMTP = smtplib.SMTP_SSL(server, port, timeout=TIMEOUT_S, context=context)
        else:
            connection = smtplib.SMTP(server, port, timeout=TIMEOUT_S)
        with connection:
            if mode == "starttls":
                connection.starttls(context=context)
            if target.one("username"):
                connection.login(target.one("username"), target.one("password"))
            if connection.sock is not None:
                connection.sock.settimeout(SMTP_DATA_TIMEOUT_S)
            connection.send_message(message)
    except smtplib.SMTPAuthenticationError as error:
        raise Refused(
            f"SMTP authentication at {server} failed ({error.smtp_code})", remedy="check user name and password"
        ) from error
    except smtplib.SMTPResponseException as error:
        # 4xx is transient and 5xx is permanent (RFC 5321, 4.2.1).
        kind = Unreachable if 400 <= error.smtp_code < 500 else Refused
        raise kind(f"{server} rejected the mail ({error.smtp_code})") from error
    except smtplib.SMTPRecipientsRefused as error:
        # Greylisting servers return 4xx and expect a retry.
        is_passing = any(400 <= code < 500 for code, _ in error.recipients.values())
        raise (Unreachable if is_passing else Refused)(f"{server} rejected all recipients") from error
    except UnicodeError:
        # Do not chain the exception, which would reveal the password.
        raise Refused(
            f"the user name or password for {server} contains unsupported characters", remedy="use ASCII only"
        ) from None
    except (OSError, smtplib.SMTPException) as error:
        raise Unreachable(f"cannot deliver the mail to {server}: {_cause(error)}") from error


async def _by_webhook(target: Entry, notification: Notification, _sender: Sender) -> None:
    try:
        check_templates(target)
    except InvalidInput as error:
        # The file was edited directly. An incomplete alert is better than none.
        log.warning("target %s: %s", target.name, error.message)
    secrets = dict(read_pair(one, "secret") for one in target.all("secret"))
    values = values_of(notification) | {f"secrets.{name}": value for name, value in secrets.items()}
    headers = {name: fill(value, values) for name, value in (read_pair(one, "header") for one in target.all("header"))}
    await _request(
        target.one("method").upper(),
        fill(target.one("url"), values),
        headers={name: " ".join(value.split()) for name, value in headers.items()},
        body=fill(decoded(target.one("body"), "body"), values).encode(),
    )


async def _by_gotify(target: Entry, notification: Notification, _sender: Sender) -> None:
    message = {
        "title": notification.title,
        "message": notification.message,
        "priority": _PRIORITIES.get(notification.severity, 3),
    }
    await _request(
        "POST",
        f"{target.one('server').rstrip('/')}/message",
        headers={"X-Gotify-Key": target.one("token"), "Content-Type": "application/json"},
        body=json.dumps(message).encode(),
    )


async def _request(method: str, url: str, *, headers: Mapping[str, str], body: bytes) -> None:
    import aiohttp  # takes a third of a second to import, and most agents never need it

    try:
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=TIMEOUT_S)) as session,
            session.request(method, url, headers=headers, data=body or None, allow_redirects=False) as answer,
        ):
            status = answer.status
    except aiohttp.InvalidURL:
        raise Refused("the target URL is invalid") from None
    except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
        # Omit the original error, which may include a URL that contains a secret.
        raise Unreachable(f"cannot reach the target: {_cause(getattr(error, 'os_error', error))}") from None
    if status >= 500 or status in (408, 429):
        raise Unreachable(f"the target returned HTTP {status}")
    if status >= 300:
        raise Refused(f"the target returned HTTP {status}", remedy="check its address, and its token or secrets")


def _cause(error: BaseException) -> str:
    """Describe a connection error without its text, which may quote an address or the server's response."""
    match error:
        case ssl.SSLCertVerificationError():
            return "its certificate cannot be verified"
        case ssl.SSLError():
            return "the TLS handshake failed; check the port and the encryption"
        case socket.gaierror():
            return "its host name is unknown"
        case TimeoutError():
            return "it did not answer in time"
        case OSError(errno=int(code)) if code > 0:
            return os.strerror(code).lower()
    return "it closed the connection or did not answer as expected; check the port and the encryption"


def values_of(notification: Notification) -> dict[str, object]:
    return {
        "title": notification.title,
        "message": notification.message,
        "severity": notification.severity,
        "timestamp": int(notification.time_s),
        "fields": dict(notification.fields),
        **{f"fields.{name}": value for name, value in notification.fields.items()},
    }


def _recipients(message: EmailMessage) -> Sequence[str]:
    return [word.strip() for word in str(message["To"]).split(",")]


Transport = Callable[[Entry, Notification, Sender], Awaitable[None]]
_TRANSPORTS: Mapping[str, Transport] = {
    "sendmail": _by_sendmail,
    "smtp": _by_smtp,
    "webhook": _by_webhook,
    "gotify": _by_gotify,
}
