"""The agent's gRPC services: thin adapters that parse a request, call an agent package and build the response.

The interceptor (`agent.rpc.interceptor`) authenticates the caller before a method runs and maps errors afterwards. Each module
with a `register(registry)` function is loaded at start-up (`agent.services.registry`). The subpackages are the areas of
`kvorum.cli`; the modules here are what they share.
"""
