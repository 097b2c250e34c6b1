"""Access rules of ClusterService."""

from agent.access.authz.rule import (
    AUTHENTICATED,
    LOCAL_ROOT,
    NODES,
    OPEN,
    ROOT,
    ROOT_AND_NODES,
    SEES_CLUSTER,
    TOKEN,
    CallerClass,
    during_setup,
    only,
    service,
    users,
)

RULES = service(
    "ClusterService",
    BootstrapCluster=during_setup(LOCAL_ROOT),
    CreateJoinToken=ROOT,
    JoinCluster=during_setup(LOCAL_ROOT),
    AdmitNode=TOKEN,
    LeaveCluster=LOCAL_ROOT,
    # A leaving node asks another member to remove it.
    RemoveNode=ROOT_AND_NODES,
    RenameNode=ROOT,
    # Forwarded to the node whose address changes.
    SetNodeAddress=ROOT,
    ReaddressNode=LOCAL_ROOT,
    UpdateClusterLink=ROOT,
    DeleteClusterLink=ROOT,
    CheckLinkAddress=ROOT,
    ProbeAddress=NODES,
    PlanClusterRecovery=LOCAL_ROOT,
    RecoverCluster=LOCAL_ROOT,
    RejoinCluster=LOCAL_ROOT,
    GetClusterStatus=during_setup(users(SEES_CLUSTER)),
    ListNodes=users(AUTHENTICATED),
    # Public: clients compare it with a known fingerprint before sending credentials.
    GetClusterCertificate=only(CallerClass.token, *OPEN.grants),
    IssueClientCertificate=ROOT,
)
