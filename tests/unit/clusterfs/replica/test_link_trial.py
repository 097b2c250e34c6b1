"""A change of the link file is undone if it costs the node its majority, and only then."""

from types import SimpleNamespace

from clusterfs.replica.links import REVERT_S, LinkFollower
from clusterfs.replica.state_machine import StoreMachine
from clusterfs.state.commands import Envelope, MemberPut, Write, encode
from kvorum import cluster_links
from kvorum._internal.address_trial import TRIAL_S

UID = "11111111-1111-4111-8111-111111111111"
OLD, NEW = "10.0.1.1", "10.0.2.1"


class Node:
    """A node whose address on link 1 has just changed from OLD to NEW."""

    def __init__(self):
        self.machine, self.index, self.now, self.address = StoreMachine(), 1, 0.0, ""
        self.follower = LinkFollower(self, self.machine, uid=UID, clock=lambda: self.now)
        self.propose(MemberPut(UID, "n1", "10.0.0.1"))
        for address in (OLD, NEW):
            self.propose(Write(cluster_links.PATH, cluster_links.render({1: cluster_links.Link(0, {UID: address})})))
            self.run(1, works={address})

    def propose(self, op, _author=None, **_options):
        self.index += 1
        self.machine.apply(self.index, encode(Envelope(op, author="root@pam")))
        self.machine.settled()

    def set_links(self, uid, hosts, avoided):
        self.address = hosts[uid][1]

    def run(self, span_s, works):
        for _ in range(int(span_s)):
            self.follower.refresh()
            is_up = self.address in works
            self.follower.supervise(
                SimpleNamespace(members={UID: True, "b": is_up}, is_quorate=is_up, caught_up=is_up), self
            )
            self.now += 1
        return self.address, self.index


def test_working_change_stays_through_a_later_outage():
    node = Node()
    assert node.run(TRIAL_S, works={NEW}) == node.run(60, works={OLD}) == (NEW, 4)


def test_change_that_disconnects_is_undone_here_and_then_in_the_file():
    node = Node()
    assert node.run(TRIAL_S + 1, works={OLD}) == node.run(60, works={OLD}) == (OLD, 5)


def test_change_stays_if_the_previous_address_does_not_help():
    assert Node().run(TRIAL_S + REVERT_S + 2, works=set()) == (NEW, 4)
