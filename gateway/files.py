"""Streaming uploads (multipart forms with the file last) and downloads of any size.

Only one chunk is held in memory at a time. The agent authorizes the transfer and handles the file.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing
from typing import TYPE_CHECKING
from urllib.parse import quote

from aiohttp import BodyPartReader, MultipartReader, web

from gateway.envelope import Download
from gateway.errors import ApiError, invalid_parameters
from gateway.openapi import MULTIPART

if TYPE_CHECKING:
    from gateway.parameters import Raw

log = logging.getLogger(__name__)

CHUNK_BYTES = 1 << 20
FIELD_MAX_BYTES = 16 * 1024
FIELDS_MAX = 50
# Idle timeout between chunks, in both directions.
IDLE_TIMEOUT_S = 60.0
# How long to keep reading a rejected upload. Many clients read the response only after sending the whole body.
DRAIN_S = 10.0


async def read_upload(request: web.BaseRequest) -> "tuple[list[tuple[str, Raw]], AsyncIterator[bytes]]":
    """Return the form fields before the file (including `filename`) and an iterator over its chunks. Raises `ApiError`."""
    if request.content_type != MULTIPART:
        raise ApiError(501, f"this operation requires a {MULTIPART} form with the file as its last part")
    if request.content_length is None:
        raise ApiError(501, "chunked transfer encoding is not supported; send a Content-Length header")
    if request.headers.get("Expect", "").lower() == "100-continue" and request.transport is not None:
        request.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
    pairs: list[tuple[str, Raw]] = []
    try:
        async with asyncio.timeout(IDLE_TIMEOUT_S):
            parts = await request.multipart()
            while part := await parts.next():
                if not isinstance(part, BodyPartReader) or len(pairs) > FIELDS_MAX:
                    raise ApiError(400, "the form has nested parts or too many fields")
                if part.filename is not None:
                    return [*pairs, ("filename", part.filename)], _chunks(parts, part)
                pairs.append((part.name or "", await _field(part)))
    except TimeoutError:
        raise ApiError(408, "timed out reading the request body") from None
    except (ValueError, AssertionError, web.RequestPayloadError):
        raise ApiError(400, "malformed multipart form") from None
    raise invalid_parameters({"filename": "the form contains no file"})


async def drain(request: web.BaseRequest) -> None:
    """Discard the request body for up to DRAIN_S, so that the client gets to read the response."""
    try:
        async with asyncio.timeout(DRAIN_S):
            while not request.content.at_eof():
                await request.content.readany()
    except (TimeoutError, web.RequestPayloadError, ConnectionError):
        return


async def send_download(request: web.BaseRequest, download: Download, headers: Mapping[str, str]) -> web.StreamResponse:
    """Stream a download to the client. A failure aborts the connection, because the status is already sent."""
    response = web.StreamResponse(
        headers={
            **headers,
            "Content-Type": "application/octet-stream",
            "Content-Disposition": _attachment(download.name),
        }
    )
    response.content_length = download.size_bytes
    await response.prepare(request)
    try:
        async with aclosing(download.pieces) as pieces:  # type: ignore[type-var]
            async for piece in pieces:
                # Guest operations wait while its disk is read, so a stalled client must time out.
                async with asyncio.timeout(IDLE_TIMEOUT_S):
                    await response.write(piece)
        await response.write_eof()
    except BaseException as error:
        if request.transport is not None:
            request.transport.abort()
        if not isinstance(error, Exception):
            raise
        log.info("download of %s was interrupted: %s", download.name, error)
        raise ConnectionResetError("the download was interrupted") from error
    return response


async def _field(part: BodyPartReader) -> str:
    value = bytearray()
    while not part.at_eof():
        value += await part.read_chunk(FIELD_MAX_BYTES)
        if len(value) > FIELD_MAX_BYTES:
            raise ApiError(400, f"field '{part.name}' is too long")
    try:
        return value.decode()
    except UnicodeDecodeError:
        raise ApiError(400, "parameters are not valid UTF-8") from None


async def _chunks(parts: MultipartReader, part: BodyPartReader) -> AsyncIterator[bytes]:
    """Yield the file's chunks. Fields after the file are rejected, because they could no longer take effect."""
    gathered = bytearray()
    try:
        while not part.at_eof():
            async with asyncio.timeout(IDLE_TIMEOUT_S):
                gathered += await part.read_chunk(CHUNK_BYTES)
            if len(gathered) >= CHUNK_BYTES:
                yield bytes(gathered)
                gathered.clear()
        if gathered:
            yield bytes(gathered)
        async with asyncio.timeout(IDLE_TIMEOUT_S):
            late = await parts.next()
    except TimeoutError:
        raise ApiError(408, "timed out reading the request body") from None
    except (ValueError, AssertionError, web.RequestPayloadError, ConnectionError):
        raise ApiError(400, "incomplete request body") from None
    if late is not None:
        raise invalid_parameters({getattr(late, "name", None) or "filename": "this field must come before the file"})


def _attachment(name: str) -> str:
    """Build a Content-Disposition value (RFC 6266) for any file name."""
    encoded = quote(name, safe="+@")
    return f'attachment; filename="{name}"' if encoded == name else f"attachment; filename*=UTF-8''{quote(name)}"
