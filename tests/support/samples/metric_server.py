from kvorum.v1 import metric_server_pb2 as pb

_SERVER = pb.MetricServer(id="influx", type="influxdb", options={"server": "192.0.2.1", "port": "8089"})

ANSWERS = {"ListMetricServers": pb.ListMetricServersResponse(servers=[_SERVER], version=1)}
PARAMETERS = {"GET /cluster/metrics/server/{id}": {"id": "influx"}}
