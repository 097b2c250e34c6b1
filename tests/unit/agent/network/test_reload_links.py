"""Which cluster links a network change must leave working."""

from agent.network.reload import Plan, reachable, required

from support.network_namespaces import isolated, machine, sh


@isolated
async def test_every_link_that_worked_is_required():
    machine("peer", "port", "10.0.1.2/24")
    sh("ip link set port up; for link in 0 1 2; do ip address add 10.0.$link.1/24 dev port; done")
    plan = Plan("10.0.0.1", ["10.0.0.2"], links={"10.0.1.1": ["10.0.1.2"], "10.0.2.1": ["10.0.2.2"]})
    assert required(plan, await reachable(plan)) == {"10.0.0.1": 1, "10.0.1.1": 2}
    sh("ip address del 10.0.1.1/24 dev port")
    assert (await reachable(plan))["10.0.1.1"] == 0
