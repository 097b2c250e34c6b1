"""The real store service, state machine and client over a socket, without Raft."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from types import SimpleNamespace

import grpc

from clusterfs.change_counter import TreeCounter
from clusterfs.client import StoreClient
from clusterfs.replica.state_machine import StoreMachine
from clusterfs.services.store import StoreService
from clusterfs.state.commands import Envelope, Write, encode
from kvorum.v1 import store_pb2_grpc


class ServedStore(StoreService):
    """`listed` has the number of entries in each `ListEntries` response. `after_page` runs after each."""

    def __init__(self, directory, **options):
        self.counter_path = directory / "counter"
        self._counter = TreeCounter(self.counter_path)
        self.client = StoreClient(directory / "store.sock")
        self.listed, self.after_page = [], lambda: None
        self._running = SimpleNamespace()
        self.restart(**options)
        super().__init__(SimpleNamespace(running=self._running))

    def restart(self, **options):
        """Begin with an empty store, whose log indexes repeat."""
        self.machine = self._running.machine = StoreMachine(on_change=self._counter.change, **options)
        self._counter.change()

    def apply(self, op):
        return self.machine.apply(self.machine.view.index + 1, encode(Envelope(op)))

    def write(self, path, text=""):
        self.apply(Write(path, text.encode(), parents=True))

    def ListEntries(self, request, context):
        response = super().ListEntries(request, context)
        self.listed.append(len(response.entries))
        self.after_page()
        return response


@asynccontextmanager
async def served_store(directory, **options):
    store, server = ServedStore(directory, **options), grpc.server(ThreadPoolExecutor(2))
    store_pb2_grpc.add_StoreServiceServicer_to_server(store, server)
    server.add_insecure_port(f"unix:{directory}/store.sock")
    server.start()
    try:
        yield store
    finally:
        await store.client.close()
        await asyncio.to_thread(server.stop(0).wait, 5)
