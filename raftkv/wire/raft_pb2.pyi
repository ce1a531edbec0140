from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Read(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    VALUES: _ClassVar[Read]
    EXISTENCE: _ClassVar[Read]
    TIMES_TO_LIVE: _ClassVar[Read]
    VALUES_TOGETHER: _ClassVar[Read]
VALUES: Read
EXISTENCE: Read
TIMES_TO_LIVE: Read
VALUES_TOGETHER: Read

class Identity(_message.Message):
    __slots__ = ("cluster_id", "sender", "recipient", "members_digest", "incarnation", "protocol", "recipient_joined", "joined", "token", "recipient_incarnation", "is_restored", "state_version")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    RECIPIENT_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_DIGEST_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    RECIPIENT_JOINED_FIELD_NUMBER: _ClassVar[int]
    JOINED_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    RECIPIENT_INCARNATION_FIELD_NUMBER: _ClassVar[int]
    IS_RESTORED_FIELD_NUMBER: _ClassVar[int]
    STATE_VERSION_FIELD_NUMBER: _ClassVar[int]
    cluster_id: bytes
    sender: int
    recipient: int
    members_digest: bytes
    incarnation: bytes
    protocol: int
    recipient_joined: int
    joined: int
    token: bytes
    recipient_incarnation: bytes
    is_restored: bool
    state_version: int
    def __init__(self, cluster_id: _Optional[bytes] = ..., sender: _Optional[int] = ..., recipient: _Optional[int] = ..., members_digest: _Optional[bytes] = ..., incarnation: _Optional[bytes] = ..., protocol: _Optional[int] = ..., recipient_joined: _Optional[int] = ..., joined: _Optional[int] = ..., token: _Optional[bytes] = ..., recipient_incarnation: _Optional[bytes] = ..., is_restored: _Optional[bool] = ..., state_version: _Optional[int] = ...) -> None: ...

class LogEntry(_message.Message):
    __slots__ = ("term", "operation", "payload", "time_ms")
    TERM_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    term: int
    operation: str
    payload: bytes
    time_ms: int
    def __init__(self, term: _Optional[int] = ..., operation: _Optional[str] = ..., payload: _Optional[bytes] = ..., time_ms: _Optional[int] = ...) -> None: ...

class AppendEntriesRequest(_message.Message):
    __slots__ = ("term", "leader_id", "prev_log_index", "prev_log_term", "entries", "leader_commit", "lease_duration", "round", "identity", "rank", "stall", "durability")
    TERM_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    PREV_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    PREV_LOG_TERM_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    LEADER_COMMIT_FIELD_NUMBER: _ClassVar[int]
    LEASE_DURATION_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    STALL_FIELD_NUMBER: _ClassVar[int]
    DURABILITY_FIELD_NUMBER: _ClassVar[int]
    term: int
    leader_id: int
    prev_log_index: int
    prev_log_term: int
    entries: _containers.RepeatedCompositeFieldContainer[LogEntry]
    leader_commit: int
    lease_duration: int
    round: int
    identity: Identity
    rank: int
    stall: int
    durability: int
    def __init__(self, term: _Optional[int] = ..., leader_id: _Optional[int] = ..., prev_log_index: _Optional[int] = ..., prev_log_term: _Optional[int] = ..., entries: _Optional[_Iterable[_Union[LogEntry, _Mapping]]] = ..., leader_commit: _Optional[int] = ..., lease_duration: _Optional[int] = ..., round: _Optional[int] = ..., identity: _Optional[_Union[Identity, _Mapping]] = ..., rank: _Optional[int] = ..., stall: _Optional[int] = ..., durability: _Optional[int] = ...) -> None: ...

class AppendEntriesReply(_message.Message):
    __slots__ = ("term", "success", "conflicting_term", "conflicting_index", "match_index", "rejected_index", "round", "incarnation", "joined", "wants_commits", "state_version", "own_delay_ms", "wall_clock_ms", "priority", "has_resigned", "backlog_ms", "sync_us", "budget", "earlier_stalls", "is_busy", "cannot_connect", "reached", "has_lost_directory")
    TERM_FIELD_NUMBER: _ClassVar[int]
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    CONFLICTING_TERM_FIELD_NUMBER: _ClassVar[int]
    CONFLICTING_INDEX_FIELD_NUMBER: _ClassVar[int]
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    REJECTED_INDEX_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    JOINED_FIELD_NUMBER: _ClassVar[int]
    WANTS_COMMITS_FIELD_NUMBER: _ClassVar[int]
    STATE_VERSION_FIELD_NUMBER: _ClassVar[int]
    OWN_DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    WALL_CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    HAS_RESIGNED_FIELD_NUMBER: _ClassVar[int]
    BACKLOG_MS_FIELD_NUMBER: _ClassVar[int]
    SYNC_US_FIELD_NUMBER: _ClassVar[int]
    BUDGET_FIELD_NUMBER: _ClassVar[int]
    EARLIER_STALLS_FIELD_NUMBER: _ClassVar[int]
    IS_BUSY_FIELD_NUMBER: _ClassVar[int]
    CANNOT_CONNECT_FIELD_NUMBER: _ClassVar[int]
    REACHED_FIELD_NUMBER: _ClassVar[int]
    HAS_LOST_DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    term: int
    success: bool
    conflicting_term: int
    conflicting_index: int
    match_index: int
    rejected_index: int
    round: int
    incarnation: bytes
    joined: int
    wants_commits: bool
    state_version: int
    own_delay_ms: int
    wall_clock_ms: int
    priority: int
    has_resigned: bool
    backlog_ms: int
    sync_us: int
    budget: bytes
    earlier_stalls: int
    is_busy: bool
    cannot_connect: bool
    reached: _containers.RepeatedScalarFieldContainer[int]
    has_lost_directory: bool
    def __init__(self, term: _Optional[int] = ..., success: _Optional[bool] = ..., conflicting_term: _Optional[int] = ..., conflicting_index: _Optional[int] = ..., match_index: _Optional[int] = ..., rejected_index: _Optional[int] = ..., round: _Optional[int] = ..., incarnation: _Optional[bytes] = ..., joined: _Optional[int] = ..., wants_commits: _Optional[bool] = ..., state_version: _Optional[int] = ..., own_delay_ms: _Optional[int] = ..., wall_clock_ms: _Optional[int] = ..., priority: _Optional[int] = ..., has_resigned: _Optional[bool] = ..., backlog_ms: _Optional[int] = ..., sync_us: _Optional[int] = ..., budget: _Optional[bytes] = ..., earlier_stalls: _Optional[int] = ..., is_busy: _Optional[bool] = ..., cannot_connect: _Optional[bool] = ..., reached: _Optional[_Iterable[int]] = ..., has_lost_directory: _Optional[bool] = ...) -> None: ...

class Budget(_message.Message):
    __slots__ = ("is_pending", "memory", "disk", "recent_disk", "snapshot", "overhead")
    IS_PENDING_FIELD_NUMBER: _ClassVar[int]
    MEMORY_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    RECENT_DISK_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    OVERHEAD_FIELD_NUMBER: _ClassVar[int]
    is_pending: bool
    memory: int
    disk: int
    recent_disk: int
    snapshot: int
    overhead: int
    def __init__(self, is_pending: _Optional[bool] = ..., memory: _Optional[int] = ..., disk: _Optional[int] = ..., recent_disk: _Optional[int] = ..., snapshot: _Optional[int] = ..., overhead: _Optional[int] = ...) -> None: ...

class RequestVoteRequest(_message.Message):
    __slots__ = ("term", "candidate_id", "last_log_index", "last_log_term", "pre_vote", "identity", "released_leader", "released_term", "voter_incarnation", "address", "process", "rank", "by_operator", "file_system", "machine")
    TERM_FIELD_NUMBER: _ClassVar[int]
    CANDIDATE_ID_FIELD_NUMBER: _ClassVar[int]
    LAST_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_LOG_TERM_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    RELEASED_LEADER_FIELD_NUMBER: _ClassVar[int]
    RELEASED_TERM_FIELD_NUMBER: _ClassVar[int]
    VOTER_INCARNATION_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    BY_OPERATOR_FIELD_NUMBER: _ClassVar[int]
    FILE_SYSTEM_FIELD_NUMBER: _ClassVar[int]
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    term: int
    candidate_id: int
    last_log_index: int
    last_log_term: int
    pre_vote: bool
    identity: Identity
    released_leader: int
    released_term: int
    voter_incarnation: bytes
    address: str
    process: bytes
    rank: int
    by_operator: bool
    file_system: bytes
    machine: bytes
    def __init__(self, term: _Optional[int] = ..., candidate_id: _Optional[int] = ..., last_log_index: _Optional[int] = ..., last_log_term: _Optional[int] = ..., pre_vote: _Optional[bool] = ..., identity: _Optional[_Union[Identity, _Mapping]] = ..., released_leader: _Optional[int] = ..., released_term: _Optional[int] = ..., voter_incarnation: _Optional[bytes] = ..., address: _Optional[str] = ..., process: _Optional[bytes] = ..., rank: _Optional[int] = ..., by_operator: _Optional[bool] = ..., file_system: _Optional[bytes] = ..., machine: _Optional[bytes] = ...) -> None: ...

class ControlRequest(_message.Message):
    __slots__ = ("vote", "timeout_now", "ping")
    VOTE_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_NOW_FIELD_NUMBER: _ClassVar[int]
    PING_FIELD_NUMBER: _ClassVar[int]
    vote: RequestVoteRequest
    timeout_now: TimeoutNowRequest
    ping: RequestVoteRequest
    def __init__(self, vote: _Optional[_Union[RequestVoteRequest, _Mapping]] = ..., timeout_now: _Optional[_Union[TimeoutNowRequest, _Mapping]] = ..., ping: _Optional[_Union[RequestVoteRequest, _Mapping]] = ...) -> None: ...

class ControlReply(_message.Message):
    __slots__ = ("vote", "timeout_now", "confirms_reads")
    VOTE_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_NOW_FIELD_NUMBER: _ClassVar[int]
    CONFIRMS_READS_FIELD_NUMBER: _ClassVar[int]
    vote: RequestVoteReply
    timeout_now: TimeoutNowReply
    confirms_reads: bool
    def __init__(self, vote: _Optional[_Union[RequestVoteReply, _Mapping]] = ..., timeout_now: _Optional[_Union[TimeoutNowReply, _Mapping]] = ..., confirms_reads: _Optional[bool] = ...) -> None: ...

class ConfirmRequest(_message.Message):
    __slots__ = ("number", "leader_id", "identity")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    number: int
    leader_id: int
    identity: Identity
    def __init__(self, number: _Optional[int] = ..., leader_id: _Optional[int] = ..., identity: _Optional[_Union[Identity, _Mapping]] = ...) -> None: ...

class ConfirmReply(_message.Message):
    __slots__ = ("number", "term", "incarnation")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    number: int
    term: int
    incarnation: bytes
    def __init__(self, number: _Optional[int] = ..., term: _Optional[int] = ..., incarnation: _Optional[bytes] = ...) -> None: ...

class IdentifyRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class IdentifyReply(_message.Message):
    __slots__ = ("process",)
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    process: bytes
    def __init__(self, process: _Optional[bytes] = ...) -> None: ...

class Introduction(_message.Message):
    __slots__ = ("identity", "name", "client_urls", "address")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    CLIENT_URLS_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    identity: Identity
    name: str
    client_urls: _containers.RepeatedScalarFieldContainer[str]
    address: str
    def __init__(self, identity: _Optional[_Union[Identity, _Mapping]] = ..., name: _Optional[str] = ..., client_urls: _Optional[_Iterable[str]] = ..., address: _Optional[str] = ...) -> None: ...

class RequestVoteReply(_message.Message):
    __slots__ = ("term", "vote_granted", "remaining_lease", "pre_vote", "incarnation", "joined", "wall_clock_ms", "refusal")
    TERM_FIELD_NUMBER: _ClassVar[int]
    VOTE_GRANTED_FIELD_NUMBER: _ClassVar[int]
    REMAINING_LEASE_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    JOINED_FIELD_NUMBER: _ClassVar[int]
    WALL_CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    term: int
    vote_granted: bool
    remaining_lease: int
    pre_vote: bool
    incarnation: bytes
    joined: int
    wall_clock_ms: int
    refusal: str
    def __init__(self, term: _Optional[int] = ..., vote_granted: _Optional[bool] = ..., remaining_lease: _Optional[int] = ..., pre_vote: _Optional[bool] = ..., incarnation: _Optional[bytes] = ..., joined: _Optional[int] = ..., wall_clock_ms: _Optional[int] = ..., refusal: _Optional[str] = ...) -> None: ...

class ServeClientRequest(_message.Message):
    __slots__ = ("request", "batch", "get", "keys")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    request: str
    batch: bytes
    get: bytes
    keys: bytes
    def __init__(self, request: _Optional[str] = ..., batch: _Optional[bytes] = ..., get: _Optional[bytes] = ..., keys: _Optional[bytes] = ...) -> None: ...

class OperationResult(_message.Message):
    __slots__ = ("status", "value", "response")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    status: int
    value: int
    response: bytes
    def __init__(self, status: _Optional[int] = ..., value: _Optional[int] = ..., response: _Optional[bytes] = ...) -> None: ...

class ServeClientReply(_message.Message):
    __slots__ = ("data", "leader_id", "success", "leader_address", "results", "values")
    DATA_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    LEADER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    data: str
    leader_id: int
    success: bool
    leader_address: str
    results: _containers.RepeatedCompositeFieldContainer[OperationResult]
    values: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, data: _Optional[str] = ..., leader_id: _Optional[int] = ..., success: _Optional[bool] = ..., leader_address: _Optional[str] = ..., results: _Optional[_Iterable[_Union[OperationResult, _Mapping]]] = ..., values: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ClientRequest(_message.Message):
    __slots__ = ("id", "batch", "get", "keys", "read_index", "keep_alive", "time_to_live", "statuses_only", "auth_revision", "is_anonymous", "sender", "call", "message", "read", "guards", "deadlines")
    ID_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    READ_INDEX_FIELD_NUMBER: _ClassVar[int]
    KEEP_ALIVE_FIELD_NUMBER: _ClassVar[int]
    TIME_TO_LIVE_FIELD_NUMBER: _ClassVar[int]
    STATUSES_ONLY_FIELD_NUMBER: _ClassVar[int]
    AUTH_REVISION_FIELD_NUMBER: _ClassVar[int]
    IS_ANONYMOUS_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    CALL_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    GUARDS_FIELD_NUMBER: _ClassVar[int]
    DEADLINES_FIELD_NUMBER: _ClassVar[int]
    id: int
    batch: bytes
    get: _containers.RepeatedScalarFieldContainer[bytes]
    keys: bytes
    read_index: bool
    keep_alive: int
    time_to_live: int
    statuses_only: bool
    auth_revision: int
    is_anonymous: bool
    sender: int
    call: str
    message: bytes
    read: Read
    guards: bytes
    deadlines: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, id: _Optional[int] = ..., batch: _Optional[bytes] = ..., get: _Optional[_Iterable[bytes]] = ..., keys: _Optional[bytes] = ..., read_index: _Optional[bool] = ..., keep_alive: _Optional[int] = ..., time_to_live: _Optional[int] = ..., statuses_only: _Optional[bool] = ..., auth_revision: _Optional[int] = ..., is_anonymous: _Optional[bool] = ..., sender: _Optional[int] = ..., call: _Optional[str] = ..., message: _Optional[bytes] = ..., read: _Optional[_Union[Read, str]] = ..., guards: _Optional[bytes] = ..., deadlines: _Optional[_Iterable[int]] = ...) -> None: ...

class WaitRequest(_message.Message):
    __slots__ = ("token", "name", "lease", "is_shared", "ended", "is_prefix")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    IS_SHARED_FIELD_NUMBER: _ClassVar[int]
    ENDED_FIELD_NUMBER: _ClassVar[int]
    IS_PREFIX_FIELD_NUMBER: _ClassVar[int]
    token: int
    name: bytes
    lease: int
    is_shared: bool
    ended: _containers.RepeatedScalarFieldContainer[int]
    is_prefix: bool
    def __init__(self, token: _Optional[int] = ..., name: _Optional[bytes] = ..., lease: _Optional[int] = ..., is_shared: _Optional[bool] = ..., ended: _Optional[_Iterable[int]] = ..., is_prefix: _Optional[bool] = ...) -> None: ...

class WaitResponse(_message.Message):
    __slots__ = ("revision", "min_lease_ttl")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    MIN_LEASE_TTL_FIELD_NUMBER: _ClassVar[int]
    revision: int
    min_lease_ttl: int
    def __init__(self, revision: _Optional[int] = ..., min_lease_ttl: _Optional[int] = ...) -> None: ...

class Wakeup(_message.Message):
    __slots__ = ("token", "revision")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    token: int
    revision: int
    def __init__(self, token: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class RenewLeasesRequest(_message.Message):
    __slots__ = ("ids", "elections", "reports")
    IDS_FIELD_NUMBER: _ClassVar[int]
    ELECTIONS_FIELD_NUMBER: _ClassVar[int]
    REPORTS_FIELD_NUMBER: _ClassVar[int]
    ids: _containers.RepeatedScalarFieldContainer[int]
    elections: _containers.RepeatedScalarFieldContainer[int]
    reports: _containers.RepeatedCompositeFieldContainer[HoldReport]
    def __init__(self, ids: _Optional[_Iterable[int]] = ..., elections: _Optional[_Iterable[int]] = ..., reports: _Optional[_Iterable[_Union[HoldReport, _Mapping]]] = ...) -> None: ...

class HoldReport(_message.Message):
    __slots__ = ("lease", "token", "state", "age_ms")
    class State(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNREPORTED: _ClassVar[HoldReport.State]
        RUNNING: _ClassVar[HoldReport.State]
        RESERVED: _ClassVar[HoldReport.State]
        PREFETCHED: _ClassVar[HoldReport.State]
    UNREPORTED: HoldReport.State
    RUNNING: HoldReport.State
    RESERVED: HoldReport.State
    PREFETCHED: HoldReport.State
    LEASE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    lease: int
    token: int
    state: HoldReport.State
    age_ms: int
    def __init__(self, lease: _Optional[int] = ..., token: _Optional[int] = ..., state: _Optional[_Union[HoldReport.State, str]] = ..., age_ms: _Optional[int] = ...) -> None: ...

class RenewLeasesResponse(_message.Message):
    __slots__ = ("ttls", "cluster_id")
    TTLS_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    ttls: _containers.RepeatedScalarFieldContainer[int]
    cluster_id: int
    def __init__(self, ttls: _Optional[_Iterable[int]] = ..., cluster_id: _Optional[int] = ...) -> None: ...

class QueuesRequest(_message.Message):
    __slots__ = ("name", "holds")
    NAME_FIELD_NUMBER: _ClassVar[int]
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    name: bytes
    holds: int
    def __init__(self, name: _Optional[bytes] = ..., holds: _Optional[int] = ...) -> None: ...

class QueuesResponse(_message.Message):
    __slots__ = ("queues",)
    class Queue(_message.Message):
        __slots__ = ("name", "waiting", "running", "delayed", "failed", "oldest_age_ms", "health", "is_paused", "ready", "running_limit", "rate_limit")
        NAME_FIELD_NUMBER: _ClassVar[int]
        WAITING_FIELD_NUMBER: _ClassVar[int]
        RUNNING_FIELD_NUMBER: _ClassVar[int]
        DELAYED_FIELD_NUMBER: _ClassVar[int]
        FAILED_FIELD_NUMBER: _ClassVar[int]
        OLDEST_AGE_MS_FIELD_NUMBER: _ClassVar[int]
        HEALTH_FIELD_NUMBER: _ClassVar[int]
        IS_PAUSED_FIELD_NUMBER: _ClassVar[int]
        READY_FIELD_NUMBER: _ClassVar[int]
        RUNNING_LIMIT_FIELD_NUMBER: _ClassVar[int]
        RATE_LIMIT_FIELD_NUMBER: _ClassVar[int]
        name: bytes
        waiting: int
        running: int
        delayed: int
        failed: int
        oldest_age_ms: int
        health: QueueHealth
        is_paused: bool
        ready: int
        running_limit: int
        rate_limit: float
        def __init__(self, name: _Optional[bytes] = ..., waiting: _Optional[int] = ..., running: _Optional[int] = ..., delayed: _Optional[int] = ..., failed: _Optional[int] = ..., oldest_age_ms: _Optional[int] = ..., health: _Optional[_Union[QueueHealth, _Mapping]] = ..., is_paused: _Optional[bool] = ..., ready: _Optional[int] = ..., running_limit: _Optional[int] = ..., rate_limit: _Optional[float] = ...) -> None: ...
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    queues: _containers.RepeatedCompositeFieldContainer[QueuesResponse.Queue]
    def __init__(self, queues: _Optional[_Iterable[_Union[QueuesResponse.Queue, _Mapping]]] = ...) -> None: ...

class JobsRequest(_message.Message):
    __slots__ = ("name", "id", "limit")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    name: bytes
    id: bytes
    limit: int
    def __init__(self, name: _Optional[bytes] = ..., id: _Optional[bytes] = ..., limit: _Optional[int] = ...) -> None: ...

class JobsResponse(_message.Message):
    __slots__ = ("jobs",)
    class State(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        WAITING: _ClassVar[JobsResponse.State]
        DELAYED: _ClassVar[JobsResponse.State]
        RUNNING: _ClassVar[JobsResponse.State]
        FAILED: _ClassVar[JobsResponse.State]
    WAITING: JobsResponse.State
    DELAYED: JobsResponse.State
    RUNNING: JobsResponse.State
    FAILED: JobsResponse.State
    class Job(_message.Message):
        __slots__ = ("id", "state", "attempts", "due_ms", "process", "ordering_key", "is_blocked")
        ID_FIELD_NUMBER: _ClassVar[int]
        STATE_FIELD_NUMBER: _ClassVar[int]
        ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
        DUE_MS_FIELD_NUMBER: _ClassVar[int]
        PROCESS_FIELD_NUMBER: _ClassVar[int]
        ORDERING_KEY_FIELD_NUMBER: _ClassVar[int]
        IS_BLOCKED_FIELD_NUMBER: _ClassVar[int]
        id: bytes
        state: JobsResponse.State
        attempts: int
        due_ms: int
        process: bytes
        ordering_key: bytes
        is_blocked: bool
        def __init__(self, id: _Optional[bytes] = ..., state: _Optional[_Union[JobsResponse.State, str]] = ..., attempts: _Optional[int] = ..., due_ms: _Optional[int] = ..., process: _Optional[bytes] = ..., ordering_key: _Optional[bytes] = ..., is_blocked: _Optional[bool] = ...) -> None: ...
    JOBS_FIELD_NUMBER: _ClassVar[int]
    jobs: _containers.RepeatedCompositeFieldContainer[JobsResponse.Job]
    def __init__(self, jobs: _Optional[_Iterable[_Union[JobsResponse.Job, _Mapping]]] = ...) -> None: ...

class QueueHealth(_message.Message):
    __slots__ = ("holds", "overdue_ms", "unserved_ms", "retried", "most_attempts", "most_attempted", "retried_by", "expired", "reserved", "most_attempted_task", "blockage", "is_at_limit")
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    OVERDUE_MS_FIELD_NUMBER: _ClassVar[int]
    UNSERVED_MS_FIELD_NUMBER: _ClassVar[int]
    RETRIED_FIELD_NUMBER: _ClassVar[int]
    MOST_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    MOST_ATTEMPTED_FIELD_NUMBER: _ClassVar[int]
    RETRIED_BY_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_FIELD_NUMBER: _ClassVar[int]
    RESERVED_FIELD_NUMBER: _ClassVar[int]
    MOST_ATTEMPTED_TASK_FIELD_NUMBER: _ClassVar[int]
    BLOCKAGE_FIELD_NUMBER: _ClassVar[int]
    IS_AT_LIMIT_FIELD_NUMBER: _ClassVar[int]
    holds: _containers.RepeatedCompositeFieldContainer[Hold]
    overdue_ms: int
    unserved_ms: int
    retried: int
    most_attempts: int
    most_attempted: bytes
    retried_by: bytes
    expired: int
    reserved: int
    most_attempted_task: CeleryTask
    blockage: Blockage
    is_at_limit: bool
    def __init__(self, holds: _Optional[_Iterable[_Union[Hold, _Mapping]]] = ..., overdue_ms: _Optional[int] = ..., unserved_ms: _Optional[int] = ..., retried: _Optional[int] = ..., most_attempts: _Optional[int] = ..., most_attempted: _Optional[bytes] = ..., retried_by: _Optional[bytes] = ..., expired: _Optional[int] = ..., reserved: _Optional[int] = ..., most_attempted_task: _Optional[_Union[CeleryTask, _Mapping]] = ..., blockage: _Optional[_Union[Blockage, _Mapping]] = ..., is_at_limit: _Optional[bool] = ...) -> None: ...

class Blockage(_message.Message):
    __slots__ = ("first", "followers", "waited_ms")
    FIRST_FIELD_NUMBER: _ClassVar[int]
    FOLLOWERS_FIELD_NUMBER: _ClassVar[int]
    WAITED_MS_FIELD_NUMBER: _ClassVar[int]
    first: JobsResponse.Job
    followers: int
    waited_ms: int
    def __init__(self, first: _Optional[_Union[JobsResponse.Job, _Mapping]] = ..., followers: _Optional[int] = ..., waited_ms: _Optional[int] = ...) -> None: ...

class CeleryTask(_message.Message):
    __slots__ = ("name", "id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: str
    def __init__(self, name: _Optional[str] = ..., id: _Optional[str] = ...) -> None: ...

class Hold(_message.Message):
    __slots__ = ("name", "process", "program", "held_ms", "is_at_least", "attempts", "waiting", "lease", "token", "state", "task", "success_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    PROGRAM_FIELD_NUMBER: _ClassVar[int]
    HELD_MS_FIELD_NUMBER: _ClassVar[int]
    IS_AT_LEAST_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    SUCCESS_MS_FIELD_NUMBER: _ClassVar[int]
    name: bytes
    process: bytes
    program: str
    held_ms: int
    is_at_least: bool
    attempts: int
    waiting: int
    lease: int
    token: int
    state: HoldReport.State
    task: CeleryTask
    success_ms: int
    def __init__(self, name: _Optional[bytes] = ..., process: _Optional[bytes] = ..., program: _Optional[str] = ..., held_ms: _Optional[int] = ..., is_at_least: _Optional[bool] = ..., attempts: _Optional[int] = ..., waiting: _Optional[int] = ..., lease: _Optional[int] = ..., token: _Optional[int] = ..., state: _Optional[_Union[HoldReport.State, str]] = ..., task: _Optional[_Union[CeleryTask, _Mapping]] = ..., success_ms: _Optional[int] = ...) -> None: ...

class LocksRequest(_message.Message):
    __slots__ = ("longest", "prefix", "start")
    LONGEST_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    longest: bool
    prefix: bytes
    start: bytes
    def __init__(self, longest: _Optional[bool] = ..., prefix: _Optional[bytes] = ..., start: _Optional[bytes] = ...) -> None: ...

class LocksResponse(_message.Message):
    __slots__ = ("holds", "locks", "next")
    class Lock(_message.Message):
        __slots__ = ("name", "lease", "token", "waiting", "hold", "is_lasting")
        NAME_FIELD_NUMBER: _ClassVar[int]
        LEASE_FIELD_NUMBER: _ClassVar[int]
        TOKEN_FIELD_NUMBER: _ClassVar[int]
        WAITING_FIELD_NUMBER: _ClassVar[int]
        HOLD_FIELD_NUMBER: _ClassVar[int]
        IS_LASTING_FIELD_NUMBER: _ClassVar[int]
        name: bytes
        lease: int
        token: int
        waiting: int
        hold: Hold
        is_lasting: bool
        def __init__(self, name: _Optional[bytes] = ..., lease: _Optional[int] = ..., token: _Optional[int] = ..., waiting: _Optional[int] = ..., hold: _Optional[_Union[Hold, _Mapping]] = ..., is_lasting: _Optional[bool] = ...) -> None: ...
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    LOCKS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    holds: _containers.RepeatedCompositeFieldContainer[Hold]
    locks: _containers.RepeatedCompositeFieldContainer[LocksResponse.Lock]
    next: bytes
    def __init__(self, holds: _Optional[_Iterable[_Union[Hold, _Mapping]]] = ..., locks: _Optional[_Iterable[_Union[LocksResponse.Lock, _Mapping]]] = ..., next: _Optional[bytes] = ...) -> None: ...

class SchedulesRequest(_message.Message):
    __slots__ = ("prefix", "start")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    start: bytes
    def __init__(self, prefix: _Optional[bytes] = ..., start: _Optional[bytes] = ...) -> None: ...

class SchedulesResponse(_message.Message):
    __slots__ = ("schedules", "next")
    SCHEDULES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    schedules: _containers.RepeatedCompositeFieldContainer[Schedule]
    next: bytes
    def __init__(self, schedules: _Optional[_Iterable[_Union[Schedule, _Mapping]]] = ..., next: _Optional[bytes] = ...) -> None: ...

class Schedule(_message.Message):
    __slots__ = ("name", "kind", "expression", "timezone", "interval", "holder", "state", "last_run", "running_since", "next_due", "overdue")
    class Run(_message.Message):
        __slots__ = ("began", "outcome", "process", "duration", "exception", "message", "task")
        BEGAN_FIELD_NUMBER: _ClassVar[int]
        OUTCOME_FIELD_NUMBER: _ClassVar[int]
        PROCESS_FIELD_NUMBER: _ClassVar[int]
        DURATION_FIELD_NUMBER: _ClassVar[int]
        EXCEPTION_FIELD_NUMBER: _ClassVar[int]
        MESSAGE_FIELD_NUMBER: _ClassVar[int]
        TASK_FIELD_NUMBER: _ClassVar[int]
        began: float
        outcome: str
        process: str
        duration: float
        exception: str
        message: str
        task: str
        def __init__(self, began: _Optional[float] = ..., outcome: _Optional[str] = ..., process: _Optional[str] = ..., duration: _Optional[float] = ..., exception: _Optional[str] = ..., message: _Optional[str] = ..., task: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    EXPRESSION_FIELD_NUMBER: _ClassVar[int]
    TIMEZONE_FIELD_NUMBER: _ClassVar[int]
    INTERVAL_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    LAST_RUN_FIELD_NUMBER: _ClassVar[int]
    RUNNING_SINCE_FIELD_NUMBER: _ClassVar[int]
    NEXT_DUE_FIELD_NUMBER: _ClassVar[int]
    OVERDUE_FIELD_NUMBER: _ClassVar[int]
    name: bytes
    kind: str
    expression: str
    timezone: str
    interval: float
    holder: Hold
    state: str
    last_run: Schedule.Run
    running_since: float
    next_due: float
    overdue: float
    def __init__(self, name: _Optional[bytes] = ..., kind: _Optional[str] = ..., expression: _Optional[str] = ..., timezone: _Optional[str] = ..., interval: _Optional[float] = ..., holder: _Optional[_Union[Hold, _Mapping]] = ..., state: _Optional[str] = ..., last_run: _Optional[_Union[Schedule.Run, _Mapping]] = ..., running_since: _Optional[float] = ..., next_due: _Optional[float] = ..., overdue: _Optional[float] = ...) -> None: ...

class UsageRequest(_message.Message):
    __slots__ = ("prefix", "only_quotas")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    ONLY_QUOTAS_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    only_quotas: bool
    def __init__(self, prefix: _Optional[bytes] = ..., only_quotas: _Optional[bool] = ...) -> None: ...

class UsageResponse(_message.Message):
    __slots__ = ("keys", "size", "parts", "quotas", "state_bytes", "quota_bytes")
    class Part(_message.Message):
        __slots__ = ("name", "keys", "size")
        NAME_FIELD_NUMBER: _ClassVar[int]
        KEYS_FIELD_NUMBER: _ClassVar[int]
        SIZE_FIELD_NUMBER: _ClassVar[int]
        name: bytes
        keys: int
        size: int
        def __init__(self, name: _Optional[bytes] = ..., keys: _Optional[int] = ..., size: _Optional[int] = ...) -> None: ...
    class Quota(_message.Message):
        __slots__ = ("prefix", "keys", "size", "max_bytes", "evict", "is_counting")
        PREFIX_FIELD_NUMBER: _ClassVar[int]
        KEYS_FIELD_NUMBER: _ClassVar[int]
        SIZE_FIELD_NUMBER: _ClassVar[int]
        MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
        EVICT_FIELD_NUMBER: _ClassVar[int]
        IS_COUNTING_FIELD_NUMBER: _ClassVar[int]
        prefix: bytes
        keys: int
        size: int
        max_bytes: int
        evict: bool
        is_counting: bool
        def __init__(self, prefix: _Optional[bytes] = ..., keys: _Optional[int] = ..., size: _Optional[int] = ..., max_bytes: _Optional[int] = ..., evict: _Optional[bool] = ..., is_counting: _Optional[bool] = ...) -> None: ...
    KEYS_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    STATE_BYTES_FIELD_NUMBER: _ClassVar[int]
    QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    keys: int
    size: int
    parts: _containers.RepeatedCompositeFieldContainer[UsageResponse.Part]
    quotas: _containers.RepeatedCompositeFieldContainer[UsageResponse.Quota]
    state_bytes: int
    quota_bytes: int
    def __init__(self, keys: _Optional[int] = ..., size: _Optional[int] = ..., parts: _Optional[_Iterable[_Union[UsageResponse.Part, _Mapping]]] = ..., quotas: _Optional[_Iterable[_Union[UsageResponse.Quota, _Mapping]]] = ..., state_bytes: _Optional[int] = ..., quota_bytes: _Optional[int] = ...) -> None: ...

class BeforeDeletionRequest(_message.Message):
    __slots__ = ("prefix", "only_asks")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    ONLY_ASKS_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    only_asks: bool
    def __init__(self, prefix: _Optional[bytes] = ..., only_asks: _Optional[bool] = ...) -> None: ...

class BeforeDeletionResponse(_message.Message):
    __slots__ = ("revision", "keys", "retention", "max_history_bytes", "max_history_changes")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_FIELD_NUMBER: _ClassVar[int]
    MAX_HISTORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_HISTORY_CHANGES_FIELD_NUMBER: _ClassVar[int]
    revision: int
    keys: int
    retention: str
    max_history_bytes: int
    max_history_changes: int
    def __init__(self, revision: _Optional[int] = ..., keys: _Optional[int] = ..., retention: _Optional[str] = ..., max_history_bytes: _Optional[int] = ..., max_history_changes: _Optional[int] = ...) -> None: ...

class OldKeysRequest(_message.Message):
    __slots__ = ("key", "range_end", "revision")
    KEY_FIELD_NUMBER: _ClassVar[int]
    RANGE_END_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    range_end: bytes
    revision: int
    def __init__(self, key: _Optional[bytes] = ..., range_end: _Optional[bytes] = ..., revision: _Optional[int] = ...) -> None: ...

class OldKeysResponse(_message.Message):
    __slots__ = ("keys", "more")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedCompositeFieldContainer[OldKey]
    more: bool
    def __init__(self, keys: _Optional[_Iterable[_Union[OldKey, _Mapping]]] = ..., more: _Optional[bool] = ...) -> None: ...

class OldKey(_message.Message):
    __slots__ = ("key", "state", "value", "ttl", "create_revision")
    class State(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        LIVE: _ClassVar[OldKey.State]
        LEASED: _ClassVar[OldKey.State]
        EXPIRED: _ClassVar[OldKey.State]
    LIVE: OldKey.State
    LEASED: OldKey.State
    EXPIRED: OldKey.State
    KEY_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    CREATE_REVISION_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    state: OldKey.State
    value: bytes
    ttl: int
    create_revision: int
    def __init__(self, key: _Optional[bytes] = ..., state: _Optional[_Union[OldKey.State, str]] = ..., value: _Optional[bytes] = ..., ttl: _Optional[int] = ..., create_revision: _Optional[int] = ...) -> None: ...

class GetManyRequest(_message.Message):
    __slots__ = ("keys", "revision")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    revision: int
    def __init__(self, keys: _Optional[_Iterable[bytes]] = ..., revision: _Optional[int] = ...) -> None: ...

class GetManyResponse(_message.Message):
    __slots__ = ("revision", "found", "values")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    revision: int
    found: bytes
    values: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, revision: _Optional[int] = ..., found: _Optional[bytes] = ..., values: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ClientReply(_message.Message):
    __slots__ = ("id", "code", "details", "statuses", "session", "refused", "found", "values", "number", "members", "results", "wakeups", "refusal_codes", "status")
    ID_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    DETAILS_FIELD_NUMBER: _ClassVar[int]
    STATUSES_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    WAKEUPS_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_CODES_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    id: int
    code: int
    details: str
    statuses: bytes
    session: int
    refused: _containers.RepeatedScalarFieldContainer[str]
    found: bytes
    values: _containers.RepeatedScalarFieldContainer[bytes]
    number: int
    members: _containers.RepeatedCompositeFieldContainer[Member]
    results: _containers.RepeatedCompositeFieldContainer[OperationResult]
    wakeups: _containers.RepeatedCompositeFieldContainer[Wakeup]
    refusal_codes: _containers.RepeatedScalarFieldContainer[int]
    status: StatusReply
    def __init__(self, id: _Optional[int] = ..., code: _Optional[int] = ..., details: _Optional[str] = ..., statuses: _Optional[bytes] = ..., session: _Optional[int] = ..., refused: _Optional[_Iterable[str]] = ..., found: _Optional[bytes] = ..., values: _Optional[_Iterable[bytes]] = ..., number: _Optional[int] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., results: _Optional[_Iterable[_Union[OperationResult, _Mapping]]] = ..., wakeups: _Optional[_Iterable[_Union[Wakeup, _Mapping]]] = ..., refusal_codes: _Optional[_Iterable[int]] = ..., status: _Optional[_Union[StatusReply, _Mapping]] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ("examine", "view", "tokens_used_within_ms", "certificates", "clients", "backup_stored")
    EXAMINE_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    TOKENS_USED_WITHIN_MS_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    CLIENTS_FIELD_NUMBER: _ClassVar[int]
    BACKUP_STORED_FIELD_NUMBER: _ClassVar[int]
    examine: bool
    view: ViewRequest
    tokens_used_within_ms: int
    certificates: bool
    clients: int
    backup_stored: bool
    def __init__(self, examine: _Optional[bool] = ..., view: _Optional[_Union[ViewRequest, _Mapping]] = ..., tokens_used_within_ms: _Optional[int] = ..., certificates: _Optional[bool] = ..., clients: _Optional[int] = ..., backup_stored: _Optional[bool] = ...) -> None: ...

class TokenUse(_message.Message):
    __slots__ = ("digest", "age_ms")
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    digest: bytes
    age_ms: int
    def __init__(self, digest: _Optional[bytes] = ..., age_ms: _Optional[int] = ...) -> None: ...

class ViewRequest(_message.Message):
    __slots__ = ("run", "after")
    RUN_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    run: str
    after: int
    def __init__(self, run: _Optional[str] = ..., after: _Optional[int] = ...) -> None: ...

class Examination(_message.Message):
    __slots__ = ("metrics", "time_us", "steady_us", "settings", "other_settings", "is_open", "has_client_tls", "has_member_tls", "has_users", "two_clusters", "ignored_force", "awaits_users", "deployment", "missing_packages", "recent", "latest", "untrusted_members")
    class MetricsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: float
        def __init__(self, key: _Optional[str] = ..., value: _Optional[float] = ...) -> None: ...
    class SettingsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class OtherSettingsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class RecentEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: float
        def __init__(self, key: _Optional[str] = ..., value: _Optional[float] = ...) -> None: ...
    class LatestEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: float
        def __init__(self, key: _Optional[str] = ..., value: _Optional[float] = ...) -> None: ...
    class UntrustedMembersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: str
        def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
    METRICS_FIELD_NUMBER: _ClassVar[int]
    TIME_US_FIELD_NUMBER: _ClassVar[int]
    STEADY_US_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    OTHER_SETTINGS_FIELD_NUMBER: _ClassVar[int]
    IS_OPEN_FIELD_NUMBER: _ClassVar[int]
    HAS_CLIENT_TLS_FIELD_NUMBER: _ClassVar[int]
    HAS_MEMBER_TLS_FIELD_NUMBER: _ClassVar[int]
    HAS_USERS_FIELD_NUMBER: _ClassVar[int]
    TWO_CLUSTERS_FIELD_NUMBER: _ClassVar[int]
    IGNORED_FORCE_FIELD_NUMBER: _ClassVar[int]
    AWAITS_USERS_FIELD_NUMBER: _ClassVar[int]
    DEPLOYMENT_FIELD_NUMBER: _ClassVar[int]
    MISSING_PACKAGES_FIELD_NUMBER: _ClassVar[int]
    RECENT_FIELD_NUMBER: _ClassVar[int]
    LATEST_FIELD_NUMBER: _ClassVar[int]
    UNTRUSTED_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    metrics: _containers.ScalarMap[str, float]
    time_us: int
    steady_us: int
    settings: _containers.ScalarMap[str, str]
    other_settings: _containers.ScalarMap[str, str]
    is_open: bool
    has_client_tls: bool
    has_member_tls: bool
    has_users: bool
    two_clusters: _containers.RepeatedScalarFieldContainer[str]
    ignored_force: str
    awaits_users: bool
    deployment: Deployment
    missing_packages: str
    recent: _containers.ScalarMap[str, float]
    latest: _containers.ScalarMap[str, float]
    untrusted_members: _containers.ScalarMap[int, str]
    def __init__(self, metrics: _Optional[_Mapping[str, float]] = ..., time_us: _Optional[int] = ..., steady_us: _Optional[int] = ..., settings: _Optional[_Mapping[str, str]] = ..., other_settings: _Optional[_Mapping[str, str]] = ..., is_open: _Optional[bool] = ..., has_client_tls: _Optional[bool] = ..., has_member_tls: _Optional[bool] = ..., has_users: _Optional[bool] = ..., two_clusters: _Optional[_Iterable[str]] = ..., ignored_force: _Optional[str] = ..., awaits_users: _Optional[bool] = ..., deployment: _Optional[_Union[Deployment, _Mapping]] = ..., missing_packages: _Optional[str] = ..., recent: _Optional[_Mapping[str, float]] = ..., latest: _Optional[_Mapping[str, float]] = ..., untrusted_members: _Optional[_Mapping[int, str]] = ...) -> None: ...

class Deployment(_message.Message):
    __slots__ = ("may_found", "has_member_port", "requires_certificates", "member_address", "correct_port", "memory_bytes", "backup_time", "is_in_container", "derived_settings")
    MAY_FOUND_FIELD_NUMBER: _ClassVar[int]
    HAS_MEMBER_PORT_FIELD_NUMBER: _ClassVar[int]
    REQUIRES_CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CORRECT_PORT_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    BACKUP_TIME_FIELD_NUMBER: _ClassVar[int]
    IS_IN_CONTAINER_FIELD_NUMBER: _ClassVar[int]
    DERIVED_SETTINGS_FIELD_NUMBER: _ClassVar[int]
    may_found: bool
    has_member_port: bool
    requires_certificates: bool
    member_address: str
    correct_port: int
    memory_bytes: int
    backup_time: float
    is_in_container: bool
    derived_settings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, may_found: _Optional[bool] = ..., has_member_port: _Optional[bool] = ..., requires_certificates: _Optional[bool] = ..., member_address: _Optional[str] = ..., correct_port: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., backup_time: _Optional[float] = ..., is_in_container: _Optional[bool] = ..., derived_settings: _Optional[_Iterable[str]] = ...) -> None: ...

class Member(_message.Message):
    __slots__ = ("id", "address", "is_learner", "is_wiped", "joined", "disk", "former_addresses", "member_address")
    ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    IS_LEARNER_FIELD_NUMBER: _ClassVar[int]
    IS_WIPED_FIELD_NUMBER: _ClassVar[int]
    JOINED_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    FORMER_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    id: int
    address: str
    is_learner: bool
    is_wiped: bool
    joined: int
    disk: bytes
    former_addresses: _containers.RepeatedScalarFieldContainer[str]
    member_address: str
    def __init__(self, id: _Optional[int] = ..., address: _Optional[str] = ..., is_learner: _Optional[bool] = ..., is_wiped: _Optional[bool] = ..., joined: _Optional[int] = ..., disk: _Optional[bytes] = ..., former_addresses: _Optional[_Iterable[str]] = ..., member_address: _Optional[str] = ...) -> None: ...

class StatusReply(_message.Message):
    __slots__ = ("id", "role", "term", "leader_id", "commit_index", "applied_index", "last_log_index", "cluster_id", "members", "version", "keys", "revision", "serving", "log_syncs", "first_log_index", "snapshot_index", "state_bytes", "quota_bytes", "membership", "members_digest", "serves_requests", "state_version", "examination", "view", "lease_wait_ms", "log_time_ms", "reads", "reads_reason", "token_uses", "committed_members", "committed_members_index", "token", "former_peers", "rivals", "reachability", "ancestors", "former_lists", "awaits_init", "is_removed", "disk", "missing_founders", "certificates", "load")
    ID_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SERVING_FIELD_NUMBER: _ClassVar[int]
    LOG_SYNCS_FIELD_NUMBER: _ClassVar[int]
    FIRST_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_INDEX_FIELD_NUMBER: _ClassVar[int]
    STATE_BYTES_FIELD_NUMBER: _ClassVar[int]
    QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    MEMBERSHIP_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_DIGEST_FIELD_NUMBER: _ClassVar[int]
    SERVES_REQUESTS_FIELD_NUMBER: _ClassVar[int]
    STATE_VERSION_FIELD_NUMBER: _ClassVar[int]
    EXAMINATION_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    LEASE_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    LOG_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    READS_FIELD_NUMBER: _ClassVar[int]
    READS_REASON_FIELD_NUMBER: _ClassVar[int]
    TOKEN_USES_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_MEMBERS_INDEX_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    FORMER_PEERS_FIELD_NUMBER: _ClassVar[int]
    RIVALS_FIELD_NUMBER: _ClassVar[int]
    REACHABILITY_FIELD_NUMBER: _ClassVar[int]
    ANCESTORS_FIELD_NUMBER: _ClassVar[int]
    FORMER_LISTS_FIELD_NUMBER: _ClassVar[int]
    AWAITS_INIT_FIELD_NUMBER: _ClassVar[int]
    IS_REMOVED_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    MISSING_FOUNDERS_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    LOAD_FIELD_NUMBER: _ClassVar[int]
    id: int
    role: str
    term: int
    leader_id: int
    commit_index: int
    applied_index: int
    last_log_index: int
    cluster_id: bytes
    members: _containers.RepeatedCompositeFieldContainer[Member]
    version: str
    keys: int
    revision: int
    serving: bool
    log_syncs: int
    first_log_index: int
    snapshot_index: int
    state_bytes: int
    quota_bytes: int
    membership: str
    members_digest: bytes
    serves_requests: bool
    state_version: int
    examination: Examination
    view: bytes
    lease_wait_ms: int
    log_time_ms: int
    reads: str
    reads_reason: str
    token_uses: _containers.RepeatedCompositeFieldContainer[TokenUse]
    committed_members: _containers.RepeatedScalarFieldContainer[int]
    committed_members_index: int
    token: bytes
    former_peers: _containers.RepeatedScalarFieldContainer[str]
    rivals: _containers.RepeatedScalarFieldContainer[bytes]
    reachability: Reachability
    ancestors: _containers.RepeatedScalarFieldContainer[bytes]
    former_lists: _containers.RepeatedScalarFieldContainer[bytes]
    awaits_init: bool
    is_removed: bool
    disk: DiskStatus
    missing_founders: _containers.RepeatedScalarFieldContainer[int]
    certificates: Certificates
    load: Load
    def __init__(self, id: _Optional[int] = ..., role: _Optional[str] = ..., term: _Optional[int] = ..., leader_id: _Optional[int] = ..., commit_index: _Optional[int] = ..., applied_index: _Optional[int] = ..., last_log_index: _Optional[int] = ..., cluster_id: _Optional[bytes] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., version: _Optional[str] = ..., keys: _Optional[int] = ..., revision: _Optional[int] = ..., serving: _Optional[bool] = ..., log_syncs: _Optional[int] = ..., first_log_index: _Optional[int] = ..., snapshot_index: _Optional[int] = ..., state_bytes: _Optional[int] = ..., quota_bytes: _Optional[int] = ..., membership: _Optional[str] = ..., members_digest: _Optional[bytes] = ..., serves_requests: _Optional[bool] = ..., state_version: _Optional[int] = ..., examination: _Optional[_Union[Examination, _Mapping]] = ..., view: _Optional[bytes] = ..., lease_wait_ms: _Optional[int] = ..., log_time_ms: _Optional[int] = ..., reads: _Optional[str] = ..., reads_reason: _Optional[str] = ..., token_uses: _Optional[_Iterable[_Union[TokenUse, _Mapping]]] = ..., committed_members: _Optional[_Iterable[int]] = ..., committed_members_index: _Optional[int] = ..., token: _Optional[bytes] = ..., former_peers: _Optional[_Iterable[str]] = ..., rivals: _Optional[_Iterable[bytes]] = ..., reachability: _Optional[_Union[Reachability, _Mapping]] = ..., ancestors: _Optional[_Iterable[bytes]] = ..., former_lists: _Optional[_Iterable[bytes]] = ..., awaits_init: _Optional[bool] = ..., is_removed: _Optional[bool] = ..., disk: _Optional[_Union[DiskStatus, _Mapping]] = ..., missing_founders: _Optional[_Iterable[int]] = ..., certificates: _Optional[_Union[Certificates, _Mapping]] = ..., load: _Optional[_Union[Load, _Mapping]] = ...) -> None: ...

class DiskStatus(_message.Message):
    __slots__ = ("sync_ms", "stalled_ms", "is_hung", "is_deposed")
    SYNC_MS_FIELD_NUMBER: _ClassVar[int]
    STALLED_MS_FIELD_NUMBER: _ClassVar[int]
    IS_HUNG_FIELD_NUMBER: _ClassVar[int]
    IS_DEPOSED_FIELD_NUMBER: _ClassVar[int]
    sync_ms: int
    stalled_ms: int
    is_hung: bool
    is_deposed: bool
    def __init__(self, sync_ms: _Optional[int] = ..., stalled_ms: _Optional[int] = ..., is_hung: _Optional[bool] = ..., is_deposed: _Optional[bool] = ...) -> None: ...

class Load(_message.Message):
    __slots__ = ("clients", "more_clients", "keys")
    class Client(_message.Message):
        __slots__ = ("user", "address", "host", "pid", "program", "library", "reads", "writes", "errors", "denied", "last_denied", "denied_age_s", "request_bytes", "response_bytes")
        USER_FIELD_NUMBER: _ClassVar[int]
        ADDRESS_FIELD_NUMBER: _ClassVar[int]
        HOST_FIELD_NUMBER: _ClassVar[int]
        PID_FIELD_NUMBER: _ClassVar[int]
        PROGRAM_FIELD_NUMBER: _ClassVar[int]
        LIBRARY_FIELD_NUMBER: _ClassVar[int]
        READS_FIELD_NUMBER: _ClassVar[int]
        WRITES_FIELD_NUMBER: _ClassVar[int]
        ERRORS_FIELD_NUMBER: _ClassVar[int]
        DENIED_FIELD_NUMBER: _ClassVar[int]
        LAST_DENIED_FIELD_NUMBER: _ClassVar[int]
        DENIED_AGE_S_FIELD_NUMBER: _ClassVar[int]
        REQUEST_BYTES_FIELD_NUMBER: _ClassVar[int]
        RESPONSE_BYTES_FIELD_NUMBER: _ClassVar[int]
        user: str
        address: str
        host: str
        pid: int
        program: str
        library: str
        reads: float
        writes: float
        errors: float
        denied: int
        last_denied: str
        denied_age_s: float
        request_bytes: float
        response_bytes: float
        def __init__(self, user: _Optional[str] = ..., address: _Optional[str] = ..., host: _Optional[str] = ..., pid: _Optional[int] = ..., program: _Optional[str] = ..., library: _Optional[str] = ..., reads: _Optional[float] = ..., writes: _Optional[float] = ..., errors: _Optional[float] = ..., denied: _Optional[int] = ..., last_denied: _Optional[str] = ..., denied_age_s: _Optional[float] = ..., request_bytes: _Optional[float] = ..., response_bytes: _Optional[float] = ...) -> None: ...
    class Key(_message.Message):
        __slots__ = ("key", "rate", "client")
        KEY_FIELD_NUMBER: _ClassVar[int]
        RATE_FIELD_NUMBER: _ClassVar[int]
        CLIENT_FIELD_NUMBER: _ClassVar[int]
        key: bytes
        rate: float
        client: str
        def __init__(self, key: _Optional[bytes] = ..., rate: _Optional[float] = ..., client: _Optional[str] = ...) -> None: ...
    CLIENTS_FIELD_NUMBER: _ClassVar[int]
    MORE_CLIENTS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    clients: _containers.RepeatedCompositeFieldContainer[Load.Client]
    more_clients: int
    keys: _containers.RepeatedCompositeFieldContainer[Load.Key]
    def __init__(self, clients: _Optional[_Iterable[_Union[Load.Client, _Mapping]]] = ..., more_clients: _Optional[int] = ..., keys: _Optional[_Iterable[_Union[Load.Key, _Mapping]]] = ...) -> None: ...

class Certificates(_message.Message):
    __slots__ = ("is_denied", "for_clients", "for_members", "clients", "has_more_clients", "refusals")
    class InUse(_message.Message):
        __slots__ = ("chain", "cas", "crl_file", "revoked", "refused")
        CHAIN_FIELD_NUMBER: _ClassVar[int]
        CAS_FIELD_NUMBER: _ClassVar[int]
        CRL_FILE_FIELD_NUMBER: _ClassVar[int]
        REVOKED_FIELD_NUMBER: _ClassVar[int]
        REFUSED_FIELD_NUMBER: _ClassVar[int]
        chain: _containers.RepeatedScalarFieldContainer[bytes]
        cas: _containers.RepeatedScalarFieldContainer[bytes]
        crl_file: str
        revoked: _containers.RepeatedScalarFieldContainer[str]
        refused: _containers.RepeatedScalarFieldContainer[str]
        def __init__(self, chain: _Optional[_Iterable[bytes]] = ..., cas: _Optional[_Iterable[bytes]] = ..., crl_file: _Optional[str] = ..., revoked: _Optional[_Iterable[str]] = ..., refused: _Optional[_Iterable[str]] = ...) -> None: ...
    class Client(_message.Message):
        __slots__ = ("name", "host", "certificate", "is_connected", "idle_s", "handshake_age_s")
        NAME_FIELD_NUMBER: _ClassVar[int]
        HOST_FIELD_NUMBER: _ClassVar[int]
        CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
        IS_CONNECTED_FIELD_NUMBER: _ClassVar[int]
        IDLE_S_FIELD_NUMBER: _ClassVar[int]
        HANDSHAKE_AGE_S_FIELD_NUMBER: _ClassVar[int]
        name: str
        host: str
        certificate: bytes
        is_connected: bool
        idle_s: float
        handshake_age_s: float
        def __init__(self, name: _Optional[str] = ..., host: _Optional[str] = ..., certificate: _Optional[bytes] = ..., is_connected: _Optional[bool] = ..., idle_s: _Optional[float] = ..., handshake_age_s: _Optional[float] = ...) -> None: ...
    class Refusal(_message.Message):
        __slots__ = ("host", "reason", "age_s")
        HOST_FIELD_NUMBER: _ClassVar[int]
        REASON_FIELD_NUMBER: _ClassVar[int]
        AGE_S_FIELD_NUMBER: _ClassVar[int]
        host: str
        reason: str
        age_s: float
        def __init__(self, host: _Optional[str] = ..., reason: _Optional[str] = ..., age_s: _Optional[float] = ...) -> None: ...
    IS_DENIED_FIELD_NUMBER: _ClassVar[int]
    FOR_CLIENTS_FIELD_NUMBER: _ClassVar[int]
    FOR_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    CLIENTS_FIELD_NUMBER: _ClassVar[int]
    HAS_MORE_CLIENTS_FIELD_NUMBER: _ClassVar[int]
    REFUSALS_FIELD_NUMBER: _ClassVar[int]
    is_denied: bool
    for_clients: Certificates.InUse
    for_members: Certificates.InUse
    clients: _containers.RepeatedCompositeFieldContainer[Certificates.Client]
    has_more_clients: bool
    refusals: _containers.RepeatedCompositeFieldContainer[Certificates.Refusal]
    def __init__(self, is_denied: _Optional[bool] = ..., for_clients: _Optional[_Union[Certificates.InUse, _Mapping]] = ..., for_members: _Optional[_Union[Certificates.InUse, _Mapping]] = ..., clients: _Optional[_Iterable[_Union[Certificates.Client, _Mapping]]] = ..., has_more_clients: _Optional[bool] = ..., refusals: _Optional[_Iterable[_Union[Certificates.Refusal, _Mapping]]] = ...) -> None: ...

class Reachability(_message.Message):
    __slots__ = ("followers",)
    FOLLOWERS_FIELD_NUMBER: _ClassVar[int]
    followers: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, followers: _Optional[_Iterable[int]] = ...) -> None: ...

class FoundRequest(_message.Message):
    __slots__ = ("member", "permitted_process")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    PERMITTED_PROCESS_FIELD_NUMBER: _ClassVar[int]
    member: int
    permitted_process: bytes
    def __init__(self, member: _Optional[int] = ..., permitted_process: _Optional[bytes] = ...) -> None: ...

class FoundReply(_message.Message):
    __slots__ = ("status", "process", "has_users", "obstacle")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    HAS_USERS_FIELD_NUMBER: _ClassVar[int]
    OBSTACLE_FIELD_NUMBER: _ClassVar[int]
    status: StatusReply
    process: bytes
    has_users: bool
    obstacle: str
    def __init__(self, status: _Optional[_Union[StatusReply, _Mapping]] = ..., process: _Optional[bytes] = ..., has_users: _Optional[bool] = ..., obstacle: _Optional[str] = ...) -> None: ...

class RelayRequest(_message.Message):
    __slots__ = ("begin", "message", "half_close")
    class Begin(_message.Message):
        __slots__ = ("path", "token", "common_name", "host", "client", "user_agent", "refusal")
        PATH_FIELD_NUMBER: _ClassVar[int]
        TOKEN_FIELD_NUMBER: _ClassVar[int]
        COMMON_NAME_FIELD_NUMBER: _ClassVar[int]
        HOST_FIELD_NUMBER: _ClassVar[int]
        CLIENT_FIELD_NUMBER: _ClassVar[int]
        USER_AGENT_FIELD_NUMBER: _ClassVar[int]
        REFUSAL_FIELD_NUMBER: _ClassVar[int]
        path: str
        token: bytes
        common_name: str
        host: str
        client: bytes
        user_agent: bytes
        refusal: str
        def __init__(self, path: _Optional[str] = ..., token: _Optional[bytes] = ..., common_name: _Optional[str] = ..., host: _Optional[str] = ..., client: _Optional[bytes] = ..., user_agent: _Optional[bytes] = ..., refusal: _Optional[str] = ...) -> None: ...
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    HALF_CLOSE_FIELD_NUMBER: _ClassVar[int]
    begin: RelayRequest.Begin
    message: bytes
    half_close: bool
    def __init__(self, begin: _Optional[_Union[RelayRequest.Begin, _Mapping]] = ..., message: _Optional[bytes] = ..., half_close: _Optional[bool] = ...) -> None: ...

class RelayReply(_message.Message):
    __slots__ = ("message", "end", "acknowledged")
    class End(_message.Message):
        __slots__ = ("code", "details", "had_no_effect")
        CODE_FIELD_NUMBER: _ClassVar[int]
        DETAILS_FIELD_NUMBER: _ClassVar[int]
        HAD_NO_EFFECT_FIELD_NUMBER: _ClassVar[int]
        code: int
        details: str
        had_no_effect: bool
        def __init__(self, code: _Optional[int] = ..., details: _Optional[str] = ..., had_no_effect: _Optional[bool] = ...) -> None: ...
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    ACKNOWLEDGED_FIELD_NUMBER: _ClassVar[int]
    message: bytes
    end: RelayReply.End
    acknowledged: int
    def __init__(self, message: _Optional[bytes] = ..., end: _Optional[_Union[RelayReply.End, _Mapping]] = ..., acknowledged: _Optional[int] = ...) -> None: ...

class ChangeMembershipRequest(_message.Message):
    __slots__ = ("add", "remove", "add_learner", "promote", "schemes", "is_new")
    ADD_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    ADD_LEARNER_FIELD_NUMBER: _ClassVar[int]
    PROMOTE_FIELD_NUMBER: _ClassVar[int]
    SCHEMES_FIELD_NUMBER: _ClassVar[int]
    IS_NEW_FIELD_NUMBER: _ClassVar[int]
    add: Member
    remove: int
    add_learner: Member
    promote: int
    schemes: PeerSchemes
    is_new: bool
    def __init__(self, add: _Optional[_Union[Member, _Mapping]] = ..., remove: _Optional[int] = ..., add_learner: _Optional[_Union[Member, _Mapping]] = ..., promote: _Optional[int] = ..., schemes: _Optional[_Union[PeerSchemes, _Mapping]] = ..., is_new: _Optional[bool] = ...) -> None: ...

class PeerSchemes(_message.Message):
    __slots__ = ("http", "https")
    HTTP_FIELD_NUMBER: _ClassVar[int]
    HTTPS_FIELD_NUMBER: _ClassVar[int]
    http: _containers.RepeatedScalarFieldContainer[int]
    https: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, http: _Optional[_Iterable[int]] = ..., https: _Optional[_Iterable[int]] = ...) -> None: ...

class ChangeMembershipReply(_message.Message):
    __slots__ = ("success", "leader_id", "leader_address")
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    LEADER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    success: bool
    leader_id: int
    leader_address: str
    def __init__(self, success: _Optional[bool] = ..., leader_id: _Optional[int] = ..., leader_address: _Optional[str] = ...) -> None: ...

class InstallSnapshotRequest(_message.Message):
    __slots__ = ("term", "leader_id", "last_index", "last_term", "time_ms", "configuration", "size", "checksum", "identity", "offset", "data", "data_checksum")
    TERM_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_TERM_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    DATA_CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    term: int
    leader_id: int
    last_index: int
    last_term: int
    time_ms: int
    configuration: bytes
    size: int
    checksum: int
    identity: Identity
    offset: int
    data: bytes
    data_checksum: int
    def __init__(self, term: _Optional[int] = ..., leader_id: _Optional[int] = ..., last_index: _Optional[int] = ..., last_term: _Optional[int] = ..., time_ms: _Optional[int] = ..., configuration: _Optional[bytes] = ..., size: _Optional[int] = ..., checksum: _Optional[int] = ..., identity: _Optional[_Union[Identity, _Mapping]] = ..., offset: _Optional[int] = ..., data: _Optional[bytes] = ..., data_checksum: _Optional[int] = ...) -> None: ...

class InstallSnapshotReply(_message.Message):
    __slots__ = ("term", "success", "match_index", "next_offset", "done", "incarnation", "joined")
    TERM_FIELD_NUMBER: _ClassVar[int]
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    JOINED_FIELD_NUMBER: _ClassVar[int]
    term: int
    success: bool
    match_index: int
    next_offset: int
    done: bool
    incarnation: bytes
    joined: int
    def __init__(self, term: _Optional[int] = ..., success: _Optional[bool] = ..., match_index: _Optional[int] = ..., next_offset: _Optional[int] = ..., done: _Optional[bool] = ..., incarnation: _Optional[bytes] = ..., joined: _Optional[int] = ...) -> None: ...

class TimeoutNowRequest(_message.Message):
    __slots__ = ("term", "leader_id", "identity", "by_operator")
    TERM_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    BY_OPERATOR_FIELD_NUMBER: _ClassVar[int]
    term: int
    leader_id: int
    identity: Identity
    by_operator: bool
    def __init__(self, term: _Optional[int] = ..., leader_id: _Optional[int] = ..., identity: _Optional[_Union[Identity, _Mapping]] = ..., by_operator: _Optional[bool] = ...) -> None: ...

class TimeoutNowReply(_message.Message):
    __slots__ = ("term", "accepted")
    TERM_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    term: int
    accepted: bool
    def __init__(self, term: _Optional[int] = ..., accepted: _Optional[bool] = ...) -> None: ...

class TransferLeadershipRequest(_message.Message):
    __slots__ = ("target", "timeout_ms")
    TARGET_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    target: int
    timeout_ms: int
    def __init__(self, target: _Optional[int] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class TransferLeadershipReply(_message.Message):
    __slots__ = ("success", "leader_id", "leader_address")
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    LEADER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    success: bool
    leader_id: int
    leader_address: str
    def __init__(self, success: _Optional[bool] = ..., leader_id: _Optional[int] = ..., leader_address: _Optional[str] = ...) -> None: ...

class CompareStateRequest(_message.Message):
    __slots__ = ("identity", "hash_version", "index", "invites", "stops", "announces")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    HASH_VERSION_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    INVITES_FIELD_NUMBER: _ClassVar[int]
    STOPS_FIELD_NUMBER: _ClassVar[int]
    ANNOUNCES_FIELD_NUMBER: _ClassVar[int]
    identity: Identity
    hash_version: int
    index: int
    invites: bool
    stops: bool
    announces: bool
    def __init__(self, identity: _Optional[_Union[Identity, _Mapping]] = ..., hash_version: _Optional[int] = ..., index: _Optional[int] = ..., invites: _Optional[bool] = ..., stops: _Optional[bool] = ..., announces: _Optional[bool] = ...) -> None: ...

class CompareStateReply(_message.Message):
    __slots__ = ("index", "hash", "is_busy")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    IS_BUSY_FIELD_NUMBER: _ClassVar[int]
    index: int
    hash: bytes
    is_busy: bool
    def __init__(self, index: _Optional[int] = ..., hash: _Optional[bytes] = ..., is_busy: _Optional[bool] = ...) -> None: ...

class BackupRequest(_message.Message):
    __slots__ = ("will_confirm",)
    WILL_CONFIRM_FIELD_NUMBER: _ClassVar[int]
    will_confirm: bool
    def __init__(self, will_confirm: _Optional[bool] = ...) -> None: ...

class BackupReply(_message.Message):
    __slots__ = ("size", "offset", "data", "data_checksum", "saved_bytes", "expected_bytes")
    SIZE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    DATA_CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    SAVED_BYTES_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_BYTES_FIELD_NUMBER: _ClassVar[int]
    size: int
    offset: int
    data: bytes
    data_checksum: int
    saved_bytes: int
    expected_bytes: int
    def __init__(self, size: _Optional[int] = ..., offset: _Optional[int] = ..., data: _Optional[bytes] = ..., data_checksum: _Optional[int] = ..., saved_bytes: _Optional[int] = ..., expected_bytes: _Optional[int] = ...) -> None: ...
