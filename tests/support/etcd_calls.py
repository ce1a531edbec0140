"""Calls of etcd's API to one address, with the project's own messages."""

from functools import partial

import grpc

from raftkv.wire.etcd import election_pb2 as elections
from raftkv.wire.etcd import lock_pb2 as locks
from raftkv.wire.etcd import rpc_pb2 as rpc

_PACKAGES = {"Lock": (locks, "v3lockpb"), "Election": (elections, "v3electionpb")}


class Calls:
    """`calls.KV.Put(key=b"k", value=b"v")`; streams take an iterator of requests."""

    def __init__(self, address, *metadata, credentials=None):
        self.metadata = metadata
        own_connection, any_size = ("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1)
        connect = partial(grpc.secure_channel, credentials=credentials) if credentials else grpc.insecure_channel
        self.channel = connect(address, options=[own_connection, any_size])

    def __getattr__(self, service):
        module, package = _PACKAGES.get(service, (rpc, "etcdserverpb"))
        return _Service(
            self.channel, module, f"/{package}.{service}", module.DESCRIPTOR.services_by_name[service], self.metadata
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.channel.close()


class _Service:
    def __init__(self, channel, module, path, descriptor, metadata):
        self._channel, self._module, self._path, self._descriptor = channel, module, path, descriptor
        self._metadata = metadata

    def __getattr__(self, name):
        method = self._descriptor.methods_by_name[name]
        request, response = (getattr(self._module, t.name) for t in (method.input_type, method.output_type))
        codecs = request.SerializeToString, response.FromString
        path = f"{self._path}/{name}"
        if method.client_streaming:
            return partial(self._channel.stream_stream(path, *codecs), metadata=self._metadata)
        if method.server_streaming:
            call = self._channel.unary_stream(path, *codecs)
        else:
            call = self._channel.unary_unary(path, *codecs)
        return lambda timeout=20.0, **fields: call(request(**fields), timeout=timeout, metadata=self._metadata)


class Watching:
    """A stream of watches: send requests, and read the responses one by one."""

    def __init__(self, calls):
        from queue import SimpleQueue

        self._requests = SimpleQueue()
        self.responses = calls.Watch.Watch(iter(self._requests.get, None), timeout=60)

    def create(self, **fields):
        self._requests.put(rpc.WatchRequest(create_request=rpc.WatchCreateRequest(**fields)))
        return next(self.responses)

    def cancel(self, watch_id):
        self._requests.put(rpc.WatchRequest(cancel_request=rpc.WatchCancelRequest(watch_id=watch_id)))

    def events(self, count):
        """The next events, as (type, key, value, revision)."""
        found = []
        while len(found) < count:
            found += [(e.type, e.kv.key, e.kv.value, e.kv.mod_revision) for e in next(self.responses).events]
        return found

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._requests.put(None)
        self.responses.cancel()
