import type { Row } from "@/api";
import { c, t } from "@/lib/i18n";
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
  { name: "id", label: t`Name`, required: true },
  { name: "type", label: t`Type`, options: labelled(TYPES), required: true, createOnly: true },
  { name: "server", label: t`Server`, required: true, hint: t`A host name or an IP address.` },
  {
    name: "port",
    label: t`Port`,
    type: "number",
    min: 1,
    max: 65535,
    required: true,
    override: (values) => ({ hint: t`Usually ${isGraphite(values) ? 2003 : isUdp(values) ? 8089 : 8086}.` }),
  },
  {
    name: "influxdbproto",
    label: t`Protocol`,
    options: labelled({ udp: "UDP", http: "HTTP", https: "HTTPS" }),
    required: true,
    when: isInflux,
  },
  {
    name: "proto",
    label: t`Protocol`,
    options: labelled({ udp: "UDP", tcp: "TCP" }),
    required: true,
    when: isGraphite,
  },
  { name: "path", label: t`Path`, placeholder: "proxmox", when: isGraphite },
  { name: "organization", label: t`Organization`, placeholder: "proxmox", when: isHttp },
  { name: "bucket", label: t`Bucket`, placeholder: "proxmox", when: isHttp },
  { name: "token", label: t`Token`, type: "password", placeholder: server && t`Unchanged`, when: isHttp },
  { name: "disable", label: t`Disabled`, type: "checkbox", hint: t`Otherwise the connection is tested before saving.` },
  { name: "mtu", label: "MTU", type: "number", min: 512, max: 65536, placeholder: "1500", advanced: true, when: isUdp },
  {
    name: "timeout",
    label: t`Timeout (s)`,
    type: "number",
    min: 0,
    placeholder: "1",
    advanced: true,
    when: (values) => !isUdp(values),
  },
  { name: "api-path-prefix", label: t`Path prefix`, advanced: true, when: isHttp },
  {
    name: "max-body-size",
    label: t`Request size (bytes)`,
    type: "number",
    min: 1,
    placeholder: "25000000",
    advanced: true,
    when: isHttp,
  },
  {
    name: "verify-certificate",
    label: t`Verify certificate`,
    type: "checkbox",
    implied: 1,
    advanced: true,
    when: (values) => protocol(values) === "https",
  },
];

function state(server: Server) {
  if (server.disable) return t`Disabled`;
  if (server.problem) return t`Invalid`;
  return server.errors ? t`Failing` : t`Enabled`;
}

function State({ server }: { server: Server }) {
  const word = state(server);
  return (
    <>
      <Badge tone={word === t`Enabled` ? "ok" : word === t`Disabled` ? "neutral" : "error"}>{word}</Badge>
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
      title={t`Metric servers`}
      noun={c("item").t`metric server`}
      path="/cluster/metrics/server"
      idKey="id"
      switchKey="disable"
      createAtItem
      pollMs={10_000}
      disabled={needs("/", "Sys.Modify")}
      empty={t`Add an InfluxDB or Graphite server, and every node sends its metrics there every ten seconds.`}
      columns={[
        { title: t`Name`, value: "id", wrap: true },
        { title: t`Type`, value: ({ type }) => TYPES[type] ?? type, secondary: true },
        { title: t`Server`, value: "server", secondary: true },
        { title: t`Port`, value: (server) => `${server.port} (${protocol(server).toUpperCase()})`, secondary: true },
        { title: t`State`, value: state, wrap: true, render: (server) => <State server={server} /> },
      ]}
      fields={fields}
      removal={({ id }) => t`The nodes stop sending metrics to ${id}, and its token is deleted.`}
    />
  );
}
