"""Pure conversion of users, tokens, groups, roles and pools to API messages."""

from collections.abc import Collection

from google.protobuf.timestamp_pb2 import Timestamp

from agent.access.audit_log import TASK_KEY
from agent.access.authn.sessions import SessionActivity
from agent.access.authn.tfa import Factors
from agent.access.authn.tickets import session_began
from agent.access.caller import Caller
from agent.access.user_edits import require_user, tokens_of
from kvorum.audit import Record
from kvorum.config.user_cfg import Group, Pool, Token, User, UserConfig
from kvorum.privileges import BUILT_IN_ROLES, ROOT_USER
from kvorum.v1 import access_pb2 as pb


def user(config: UserConfig, name: str) -> pb.User:
    """Build the API message for a user. Raises NotFound."""
    return _user(require_user(config, name), groups_by_user(config).get(name, ()), tokens_of(config, name))


def users(config: UserConfig) -> list[pb.User]:
    """Build the API messages for all users, sorted by name."""
    found, groups = {ROOT_USER: User(ROOT_USER), **config.users}, groups_by_user(config)
    tokens: dict[str, list[Token]] = {}
    for one in config.tokens.values():
        tokens.setdefault(one.user, []).append(one)
    return [_user(found[name], groups.get(name, ()), tokens.get(name, ())) for name in sorted(found)]


def groups_by_user(config: UserConfig) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for one in config.groups.values():
        for member in one.members:
            found.setdefault(member, []).append(one.id)
    return found


def _user(found: User, groups: Collection[str], tokens: Collection[Token]) -> pb.User:
    return pb.User(
        user=found.id,
        enabled=found.is_enabled,
        expires=found.expires,
        first_name=found.first_name,
        last_name=found.last_name,
        email=found.email,
        comment=found.comment,
        groups=sorted(groups),
        tokens=[token(one) for one in tokens],
        has_second_factor=bool(found.keys),
    )


def token(found: Token) -> pb.Token:
    return pb.Token(
        token=found.id, expires=found.expires, privilege_separation=found.is_separated, comment=found.comment
    )


def group(found: Group) -> pb.Group:
    return pb.Group(group=found.id, comment=found.comment, members=sorted(found.members))


def role(name: str, privileges: Collection[str]) -> pb.Role:
    return pb.Role(role=name, privileges=sorted(privileges), built_in=name in BUILT_IN_ROLES)


def pool(found: Pool) -> pb.Pool:
    return pb.Pool(pool=found.id, comment=found.comment, vmids=sorted(found.guests), storages=sorted(found.storages))


def audit_record(record: Record) -> pb.AuditRecord:
    return pb.AuditRecord(
        number=record.number,
        time_ms=record.time_ms,
        node=record.node,
        author=record.author,
        client=record.client,
        via=record.via,
        method=record.method,
        what=record.what,
        result=record.result,
        index_before=record.index_before,
        index_after=record.index_after,
        line=record.render().decode().rstrip(),
        task=record.what.get(TASK_KEY, ""),
    )


def session(node: str, use: SessionActivity, caller: Caller) -> pb.UserSession:
    return pb.UserSession(
        id=use.session,
        user=use.user,
        client=use.client,
        node=node,
        login_time=Timestamp(seconds=session_began(use.session)) if use.session else None,
        last_use_time=Timestamp(seconds=use.last),
        current=(use.user, use.session) == (caller.name, caller.session),
    )


def second_factors(found: Factors) -> list[pb.SecondFactor]:
    rows = [
        pb.SecondFactor(id=one.id, kind="totp", description=one.description, created=one.created, usable=one.is_enabled)
        for one in found.totp
    ]
    rows += [
        pb.SecondFactor(
            id=one.id, kind="webauthn", description=one.description, created=one.created, usable=one.is_enabled
        )
        for one in found.keys
    ]
    if found.recovery:
        rows.append(
            pb.SecondFactor(id="recovery", kind="recovery", description=f"{len(found.recovery)} codes", usable=True)
        )
    return rows + [pb.SecondFactor(id=kind, kind=kind, description="unsupported factor type") for kind in found.others]
