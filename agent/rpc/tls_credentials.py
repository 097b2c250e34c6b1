"""Credentials of the TLS servers, which reload the trusted roots only when they change.

On a reload, gRPC frees the old configuration even if another thread is about to use it, which crashes the process
(https://github.com/grpc/grpc/issues/36693).
"""

import datetime
import time
from collections.abc import Callable

import grpc

# Time for threads that have just left the callback to take their reference to the old configuration. They need
# microseconds. gRPC holds a lock during the callback, so no other thread can follow them.
RELOAD_DELAY_S = 0.25

Roots = Callable[[datetime.datetime], bytes]


def server_credentials(certificate: bytes, key: bytes, roots: Roots | None) -> grpc.ServerCredentials:
    """Return credentials that require a client certificate under `roots`, or none if there are no roots."""
    pairs = [(key, certificate)]
    if roots is None:
        return grpc.ssl_server_credentials(pairs)
    loaded = roots(datetime.datetime.now(datetime.UTC))

    def reload() -> grpc.ServerCertificateConfiguration | None:
        nonlocal loaded
        current = roots(datetime.datetime.now(datetime.UTC))
        if current == loaded:
            return None
        time.sleep(RELOAD_DELAY_S)
        loaded = current
        return grpc.ssl_server_certificate_configuration(pairs, loaded)

    initial = grpc.ssl_server_certificate_configuration(pairs, loaded)
    # The stubs omit that None keeps the configuration.
    return grpc.dynamic_ssl_server_credentials(initial, reload, require_client_authentication=True)  # type: ignore[arg-type]
