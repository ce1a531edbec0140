"""One member of a cluster as a process, around the core.

    node/       assembles the parts, and has the threads that run the core
    api/        decodes a request, calls a service, and encodes the response
    services/   what a member does for a caller, in no protocol's terms
    peers/      the other members: their transport, snapshot transfer, and bootstrapping a cluster
    web/        the page that shows a cluster
    config/     the settings
    waiting.py  lets a thread wait for a response

Begin with node/node.py for the parts, or with services/requests/ for the path of a request.
"""
