"""The errors of calls that a stopping store aborts."""

import grpc
import pytest

from agent.store.connection import explain
from clusterfs.client import _convert_error
from kvorum.errors import Unreachable


@pytest.mark.parametrize("convert", [_convert_error, explain])
@pytest.mark.parametrize("code", [grpc.StatusCode.CANCELLED, grpc.StatusCode.UNAVAILABLE])
def test_an_aborted_call_is_a_transient_error(convert, code):
    error = convert(grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata()))
    assert isinstance(error, Unreachable) and "config store" in error.message
