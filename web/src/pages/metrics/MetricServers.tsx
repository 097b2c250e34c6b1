import type { Row } from "@/api";
import { needs } from "@/state";
import { Badge, CrudTable, type Field, labelled, type Values } from "@/ui";

type Server = Row<"/cluster/metrics/server">;

const TYPES: Record<string, string> = { influxdb: "InfluxDB", graphite: "Graphite" };
const isInflux = (values: Values) => values.type === "influxdb";
const isGraphite = (values: Values) => values.type === "graphite";
const protocol = (values: Values) => String((isInflux(values) ? values.influxdbproto : values.proto) || "udp");
const isUdp = (values: Values) => protocol(values) === "udp";
const isHttp = (values: Values) => protocol(values).startsWith("http");

const fields = (server?: Server): Field[] => [
  { name: "id", label: "Name", required: true },
  { name: "type", label: "Type", options: labelled(TYPES), required: true, createOnly: true },
  { name: "server", label: "Server", required: true, hint: "A host name or an IP address." },
  {
    name: "port",
    label: "Port",
    type: "number",
    min: 1,
    max: 65535,
    required: true,
    override: (values) => ({ hint: `Usually ${isGraphite(values) ? 2003 : isUdp(values) ? 8089 : 8086}.` }),
  },
  {
    name: "influxdbproto",
    label: "Protocol",
    options: labelled({ udp: "UDP", http: "HTTP", https: "HTTPS" }),
    required: true,
    when: isInflux,
  },
  { name: "proto", label: "Protocol", options: labelled({ udp: "UDP", tcp: "TCP" }), required: true, when: isGraphite },
  { name: "path", label: "Path", placeholder: "proxmox", when: isGraphite },
  { name: "organization", label: "Organization", placeholder: "proxmox", when: isHttp },
  { name: "bucket", label: "Bucket", placeholder: "proxmox", when: isHttp },
  { name: "token", label: "Token", type: "password", placeholder: server && "Unchanged", when: isHttp },
  { name: "disable", label: "Disabled", type: "checkbox" },
  { name: "mtu", label: "MTU", type: "number", min: 512, max: 65536, placeholder: "1500", advanced: true, when: isUdp },
  {
    name: "timeout",
    label: "Timeout (s)",
    type: "number",
    min: 0,
    placeholder: "1",
    advanced: true,
    when: (values) => !isUdp(values),
  },
  { name: "api-path-prefix", label: "Path prefix", advanced: true, when: isHttp },
  {
    name: "max-body-size",
    label: "Request size (bytes)",
    type: "number",
    min: 1,
    placeholder: "25000000",
    advanced: true,
    when: isHttp,
  },
  {
    name: "verify-certificate",
    label: "Verify certificate",
    type: "checkbox",
    implied: 1,
    advanced: true,
    when: (values) => protocol(values) === "https",
  },
];

function state(server: Server) {
  if (server.disable) return "Disabled";
  if (server.problem) return "Invalid";
  return server.errors ? "Failing" : "Enabled";
}

function State({ server }: { server: Server }) {
  const word = state(server);
  return (
    <>
      <Badge tone={word === "Enabled" ? "ok" : word === "Disabled" ? "neutral" : "error"}>{word}</Badge>
      {server.problem && <p class="muted">{server.problem}</p>}
      {Object.entries(server.errors ?? {}).map(([node, error]) => (
        <p key={node} class="muted">
          {node}: {String(error)}
        </p>
      ))}
    </>
  );
}

export default function MetricServers() {
  return (
    <CrudTable<Server>
      title="Metric servers"
      noun="metric server"
      path="/cluster/metrics/server"
      idKey="id"
      createAtItem
      pollMs={10_000}
      disabled={needs("/", "Sys.Modify")}
      empty="Add an InfluxDB or Graphite server, and every node sends its metrics there every ten seconds."
      columns={[
        { title: "Name", value: "id", wrap: true },
        { title: "Type", value: ({ type }) => TYPES[type] ?? type, secondary: true },
        { title: "Server", value: "server", secondary: true },
        { title: "Port", value: (server) => `${server.port} (${protocol(server).toUpperCase()})`, secondary: true },
        { title: "State", value: state, wrap: true, render: (server) => <State server={server} /> },
      ]}
      fields={fields}
      removal={({ id }) => `The nodes stop sending metrics to ${id}, and its token is deleted.`}
    />
  );
}
