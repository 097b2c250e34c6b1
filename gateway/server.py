"""The HTTPS server, with limits on the resources that a client can consume.

Each request goes through routing, authentication and CSRF checks, parameter validation, the handler and response
encoding. Errors do not reveal to an unauthenticated client which paths exist or which parameters are invalid, and its
request body is read only for logins.
"""

import asyncio
import logging
from collections.abc import Sequence
from functools import cached_property

import msgspec
from aiohttp import web
from aiohttp.web_protocol import RequestHandler

from gateway import openapi, static_files, task_wait, tls, websocket
from gateway.agent import Agent, AgentChannel
from gateway.call import Call
from gateway.credentials import CSRF_HEADER, is_cross_origin, read_credential
from gateway.envelope import CONTENT_TYPE, Download, EncodedResponse, ResponseFormat, failure, success
from gateway.errors import NO_TICKET, ApiError, from_error, not_implemented
from gateway.events import PARAMETERS as EVENTS_PARAMETERS
from gateway.events import PATH as EVENTS_PATH
from gateway.events import EventHub, read_request
from gateway.files import drain, read_upload, send_download
from gateway.operation import Operation
from gateway.parameters import BODY_MAX_BYTES, Raw, check, decode_body, decode_pairs, merge
from gateway.routing import Route, Router
from kvorum import __version__, logs, tracing
from kvorum.errors import KvorumError
from kvorum.v1 import access_pb2, metrics_pb2

log = logging.getLogger(__name__)

# Slows down credential guessing.
AUTH_FAILURE_DELAY_S = 3.0
# Maximum number of 401 responses delayed at a time. Further ones are sent immediately, so that the delay cannot
# exhaust the connection limit.
DELAYED_FAILURES_MAX = 200
CONNECTIONS_MAX = 1000
# Also the timeout for a connection's first request.
KEEPALIVE_S = 30.0
BODY_S = 30.0
LOGIN_BODY_MAX_BYTES = 16 * 1024
HEADER_MAX_BYTES = 8190
RESPONSE_TIMEOUT_S = 120.0

REQUEST_ID_HEADER = "X-Request-Id"
PATH_SHOWN = 200
METRICS_PATH = "/metrics"
IDEMPOTENCY_HEADER = "Idempotency-Key"
WRONG_CSRF = "Permission denied - invalid csrf token"

_HEADERS = {
    "Content-Type": CONTENT_TYPE,
    "Cache-Control": "no-store",
    "Server": "Kvorum",
    "X-Content-Type-Options": "nosniff",
    "Content-Security-Policy": "default-src 'none'; frame-ancestors 'none'",
}
_FORMS = {f"/api2/{form}": form for form in ResponseFormat}
_EXTRA_ENDPOINTS = (
    openapi.ExtraEndpoint(
        path=EVENTS_PATH,
        summary="Stream cluster events",
        description="Sends server-sent events until the client disconnects. Events are filtered by the caller's "
        "permissions.",
        content_type="text/event-stream",
        parameters=EVENTS_PARAMETERS,
        headers={"Last-Event-ID": EVENTS_PARAMETERS["after"]},
    ),
    openapi.ExtraEndpoint(
        path=METRICS_PATH,
        summary="Get this node's metrics in Prometheus format",
        description="Required privileges: Sys.Audit on /, VM.Audit on /vms and all child paths, Datastore.Audit on "
        "/storage and all child paths.",
        content_type="text/plain",
    ),
)


class Gateway:
    """The HTTP request dispatcher. `refusal_delay_s` is the delay before a 401 response."""

    def __init__(
        self,
        link: AgentChannel,
        router: Router,
        operations: Sequence[Operation],
        *,
        refusal_delay_s: float = AUTH_FAILURE_DELAY_S,
    ) -> None:
        self._link = link
        self._router = router
        self._refusal_delay_s = refusal_delay_s
        self._refusals = 0
        self.events = EventHub(link)
        self._operations = operations

    @cached_property
    def _document(self) -> bytes:
        return msgspec.json.encode(openapi.document(self._operations, version=__version__, beside=_EXTRA_ENDPOINTS))

    def server(self) -> web.Server:
        """Return a protocol factory for `loop.create_server`. Stop it with its `shutdown` method."""
        quiet = logging.getLogger("gateway.http")
        quiet.setLevel(logging.CRITICAL)  # aiohttp would log a traceback for every malformed request
        return _Server(
            self.handle,
            logger=quiet,
            access_log=None,
            keepalive_timeout=KEEPALIVE_S,
            max_line_size=HEADER_MAX_BYTES,
            max_field_size=HEADER_MAX_BYTES,
            lingering_time=1.0,
            # Prevents decompression bombs.
            auto_decompress=False,
        )

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        request_id = logs.serve_request(request.headers.get(REQUEST_ID_HEADER, ""))
        with tracing.serving(request.method, request.headers):
            response = await self._handle(request)
            tracing.tell({"http.request.method": request.method, "http.response.status_code": response.status})
        if not response.prepared:
            response.headers[REQUEST_ID_HEADER] = request_id
        return response

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        path, _, query = request.raw_path.partition("?")
        if path == "/openapi.json" and request.method == "GET":
            return web.Response(body=self._document, headers=_HEADERS)
        prefix = next((prefix for prefix in _FORMS if path == prefix or path.startswith(f"{prefix}/")), "")
        form, takes_file = _FORMS.get(prefix, ResponseFormat.json), False
        try:
            if path == EVENTS_PATH and request.method == "GET":
                return await self._events(request, query)
            if path == METRICS_PATH and request.method == "GET":
                return await self._metrics(request)
            if request.method in ("GET", "HEAD") and (name := static_files.file_name(path, query)):
                return _page(request, name)
            if not prefix:
                raise ApiError(404, "not found; the API is at /api2/json and its OpenAPI document at /openapi.json")
            if websocket.is_upgrade_request(request):
                return await self._talk(request, path.removeprefix(prefix) or "/", query)
            route = self._router.find(request.method, path.removeprefix(prefix) or "/")
            takes_file = route is not None and route.operation.takes_file
            if route is not None:
                tracing.tell({"http.route": route.operation.path}, name=f"{request.method} {route.operation.path}")
            async with asyncio.timeout(None if takes_file else RESPONSE_TIMEOUT_S) as limit:
                result = await self._answer(request, route, path.removeprefix(prefix) or "/", query, limit)
            if isinstance(result, Download):
                return await send_download(request, result, _HEADERS)
            answer = success(result, form)
        except ApiError as problem:
            answer = await self._refusal(problem, form)
        except KvorumError as error:
            answer = await self._refusal(from_error(error), form)
        except TimeoutError:
            answer = failure(ApiError(500, "got timeout"), form)
        except (asyncio.CancelledError, ConnectionError):
            raise
        except Exception:
            log.exception("%s %s: unexpected error", request.method, path)
            answer = failure(
                ApiError(500, f"internal error; search the kvorum-gateway log for request {logs.request_id()}"), form
            )
        if answer.status >= 500:
            log.info("%s %s: %d %s", request.method, path[:PATH_SHOWN], answer.status, answer.reason)
        # Never read an unauthenticated client's upload.
        if takes_file and answer.status != 401 and not request.content.at_eof():
            await drain(request)
        return self._response(request, answer)

    async def _events(self, request: web.BaseRequest, query: str) -> web.StreamResponse:
        credential = read_credential(request.headers.get("Authorization", ""), request.cookies)
        if credential is None:
            raise ApiError(401, NO_TICKET)
        # Authenticate first, so that invalid clients cannot delay the agent stream that all subscribers share.
        await verify_credential(self._link.agent(credential, client=request.remote or ""))
        wanted = read_request(query, request.headers.get("Last-Event-ID", ""))
        return await self.events.serve(request, wanted, credential, {**_HEADERS, REQUEST_ID_HEADER: logs.request_id()})

    async def _metrics(self, request: web.BaseRequest) -> web.StreamResponse:
        credential = read_credential(request.headers.get("Authorization", ""), request.cookies)
        if credential is None:
            raise ApiError(401, NO_TICKET)
        agent = self._link.agent(credential, client=request.remote or "")
        answer = await agent.ask(metrics_pb2.GetMetricsRequest())
        return web.Response(body=answer.text.encode(), headers={**_HEADERS, "Content-Type": answer.content_type})

    async def _answer(
        self, request: web.BaseRequest, route: Route | None, path: str, query: str, limit: asyncio.Timeout
    ) -> object:
        method = request.method
        credential = read_credential(request.headers.get("Authorization", ""), request.cookies)
        key = request.headers.get(IDEMPOTENCY_HEADER, "")
        if not (key.isascii() and key.isprintable()):
            raise ApiError(400, f"{IDEMPOTENCY_HEADER} must contain only printable ASCII")
        is_public = route is not None and route.operation.is_public
        # Browsers send their old cookie with a login, and the agent rejects any RPC with an expired ticket.
        shown = None if is_public else credential
        agent = self._link.agent(shown, client=request.remote or "", idempotency_key=key)
        is_proved = is_public
        if not is_public and credential is None:
            raise ApiError(401, NO_TICKET)
        # A small request with an API token needs no call of its own: its handler's first RPC checks the token.
        is_large = (request.content_length or 0) > LOGIN_BODY_MAX_BYTES or (route and route.operation.takes_file)
        if not is_public and method != "GET" and credential and (credential.needs_csrf or is_large):
            token = request.headers.get(CSRF_HEADER, "")
            # Proxmox VE clients omit the CSRF token on uploads, so rely on the browser's origin headers there.
            is_spared = route is not None and route.operation.takes_file and not is_cross_origin(request.headers)
            await verify_credential(agent, token, needs_csrf=credential.needs_csrf and not (is_spared and not token))
            is_proved = True
        try:
            if route is None:
                raise not_implemented(method, path)
            call = await self._call(request, route, query, agent)
        except ApiError:
            if not is_proved:
                await verify_credential(agent)
            raise
        if route.operation.is_local and not is_proved:
            await verify_credential(agent)
        if limit.when() is not None and route.operation.parameters.get(task_wait.NAME) is task_wait.PARAMETER:
            limit.reschedule(asyncio.get_running_loop().time() + RESPONSE_TIMEOUT_S + call.integer(task_wait.NAME))
        return await route.operation.handler(call)

    async def _talk(self, request: web.BaseRequest, path: str, query: str) -> web.StreamResponse:
        """Serve a WebSocket until it closes. Raises `ApiError` or KvorumError only before the upgrade."""
        route = self._router.find("GET", path)
        if route is None or route.operation.talk is None:
            # The client is not authenticated yet, so do not reveal whether the path exists.
            raise ApiError(401, NO_TICKET)
        call = await self._call(request, route, query, self._link.agent(None, client=request.remote or ""))
        wire = websocket.WebSocketConnection(request)
        try:
            await route.operation.talk(call, wire)
        except Exception:
            # An HTTP error response is no longer possible after the upgrade.
            if not wire.is_accepted:
                raise
            log.exception("websocket %s: unexpected error", path)
        return wire.response

    async def _call(self, request: web.BaseRequest, route: Route, query: str, agent: Agent) -> Call:
        operation = route.operation
        if operation.takes_file:
            pairs, file = await read_upload(request)
            given = merge(route.parameters, decode_pairs(query) + pairs)
            return Call(check(given, operation.parameters), agent, file, request.content_length or 0)
        limit = LOGIN_BODY_MAX_BYTES if operation.is_public else BODY_MAX_BYTES
        pairs = decode_pairs(query) + await read_pairs(request, limit)
        given = merge(route.parameters, pairs)
        parameters = check(given, operation.parameters, is_open=operation.is_open)
        name = request.headers.get("User-Agent", "")
        return Call(
            parameters, agent, is_gone=lambda: request.transport is None, cookies=request.cookies, user_agent=name
        )

    async def _refusal(self, problem: ApiError, form: ResponseFormat) -> EncodedResponse:
        if problem.status == 401 and self._refusals < DELAYED_FAILURES_MAX:
            self._refusals += 1
            try:
                await asyncio.sleep(self._refusal_delay_s)
            finally:
                self._refusals -= 1
        return failure(problem, form)

    def _response(self, request: web.BaseRequest, answer: EncodedResponse) -> web.Response:
        headers = {**_HEADERS, "Set-Cookie": answer.cookie} if answer.cookie else _HEADERS
        response = web.Response(status=answer.status, reason=answer.reason, body=answer.body, headers=headers)
        if request.can_read_body:
            # The unread body would otherwise be parsed as the next request.
            response.force_close()
        return response


def _page(request: web.BaseRequest, name: str) -> web.StreamResponse:
    """Serve a file of the web UI, but its start page only on a connection with the current certificate.

    A browser asks about an untrusted certificate only while it loads a page. If the page came through an old connection,
    its requests on new ones would fail without a prompt.
    """
    if name != "index.html" or not tls.has_old_certificate(request.get_extra_info("ssl_object")):
        return static_files.respond(name)
    response = web.Response(status=307, headers={**_HEADERS, "Location": request.raw_path})
    response.force_close()
    return response


async def verify_credential(agent: Agent, csrf_token: str = "", *, needs_csrf: bool = False) -> None:
    """Verify the caller's credential, and the CSRF token if required. Raises `ApiError` (401) or KvorumError."""
    if needs_csrf and not csrf_token:
        raise ApiError(401, WRONG_CSRF)
    request = access_pb2.VerifyRequest(csrf_token=csrf_token if needs_csrf else "", skip_capabilities=True)
    await agent.ask(request)


async def read_pairs(request: web.BaseRequest, limit: int) -> list[tuple[str, Raw]]:
    """Read and decode a request body of at most `limit` bytes. Raises `ApiError`."""
    headers = request.headers
    if "Transfer-Encoding" in headers:
        raise ApiError(501, "chunked transfer encoding is not supported; send a Content-Length header")
    length = request.content_length or 0
    if not length:
        return []
    if request.method not in ("POST", "PUT"):
        raise ApiError(501, f"Unexpected content for method '{request.method}'")
    if length > limit:
        raise ApiError(501, f"request body of {length} bytes is too large (limit: {limit})")
    if headers.get("Content-Encoding", "identity") != "identity":
        raise ApiError(501, "compressed request bodies are not supported")
    try:
        async with asyncio.timeout(BODY_S):
            body = await request.content.readexactly(length)
    except TimeoutError:
        raise ApiError(408, "timed out reading the request body") from None
    except (asyncio.IncompleteReadError, web.RequestPayloadError):
        raise ApiError(400, "incomplete request body") from None
    return decode_body(headers.get("Content-Type", ""), body)


class _Handler(RequestHandler):
    """A connection handler that reports malformed HTTP in the standard envelope, without naming the HTTP library."""

    __slots__ = ()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        if request.writer.output_size > 0:
            raise ConnectionError("the response has already started")
        if status >= 500:
            log.error("unexpected error before a request was handled", exc_info=exc)
        text = "malformed HTTP/1.1 request" if status < 500 else "internal error"
        answer = failure(ApiError(status, text), ResponseFormat.json)
        response = web.Response(status=answer.status, reason=answer.reason, body=answer.body, headers=_HEADERS)
        response.force_close()
        return response


class _Server(web.Server):
    """An aiohttp server with a connection limit."""

    def __call__(self) -> RequestHandler:
        return _Handler(self, loop=self._loop, **self._kwargs)

    def connection_made(self, handler: RequestHandler, transport: asyncio.Transport) -> None:
        super().connection_made(handler, transport)
        if len(self.connections) > CONNECTIONS_MAX:
            transport.abort()
