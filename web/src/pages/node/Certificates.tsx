import { Plus, Upload } from "lucide-preact";
import { del, get, post, put, type Result, type Row, url, useApi } from "@/api";
import { dateTime, splitList } from "@/lib/format";
import { formatProperties, parseProperties } from "@/lib/properties";
import { can, needs, needsRoot } from "@/state";
import {
  Button,
  Card,
  confirmAction,
  Facts,
  Loaded,
  listOptions,
  openForm,
  showDialog,
  Table,
  updateParams,
  type Values,
} from "@/ui";

type Certificate = Row<"/nodes/{node}/certificates/info">;
type NodeConfig = Result<"/nodes/{node}/config">;

const ACCOUNTS = "/cluster/acme/account";

function upload(path: string) {
  return openForm({
    title: "Upload certificate",
    submitLabel: "Upload",
    intro: "The certificate replaces the one that this node uses on port 8006.",
    fields: [
      { name: "certificates", label: "Certificate chain (PEM)", type: "textarea", required: true },
      { name: "key", label: "Private key (PEM)", type: "textarea", secret: true },
    ],
    request: (values) => post(`${path}/certificates/custom`, { ...values, force: 1 }),
  });
}

function showCertificate(entry: Certificate) {
  showDialog(
    entry.filename,
    <Facts
      items={{
        Subject: entry.subject,
        Issuer: entry.issuer,
        Names: entry.san.join("\n"),
        Valid: `${dateTime(entry.notbefore)} to ${dateTime(entry.notafter)}`,
        Key: `${entry["public-key-type"]}, ${entry["public-key-bits"]} bits`,
        Fingerprint: <code>{entry.fingerprint}</code>,
      }}
    />,
  );
}

function register(directory: unknown, terms?: string) {
  return openForm({
    title: "Register ACME account",
    submitLabel: "Register",
    fields: [
      { name: "name", label: "Name", required: true, default: "default" },
      { name: "contact", label: "Email", required: true },
      { name: "eab-kid", label: "External account key ID", advanced: true },
      { name: "eab-hmac-key", label: "External account key", type: "password", advanced: true },
      {
        name: "accept",
        label: "I accept the terms of service",
        type: "checkbox",
        default: 0,
        hint: terms,
        when: () => terms,
        validate: (value) => !value && `Accept ${terms} to continue.`,
      },
    ],
    request: ({ accept: _accept, ...values }) => post(ACCOUNTS, { ...values, directory, tos_url: terms }),
  });
}

function chooseDirectory() {
  return openForm({
    title: "Choose a certificate authority",
    submitLabel: "Next",
    fields: [
      {
        name: "directory",
        label: "ACME directory URL",
        type: "text",
        required: true,
        options: listOptions("/cluster/acme/directories", "url"),
      },
    ],
    submit: (values) => get<Result<"/cluster/acme/meta">>("/cluster/acme/meta", values),
    onDone: ({ termsOfService }, { directory }) => register(directory, termsOfService),
  });
}

function editDomains(path: string) {
  const acme = ({ account, domains }: Values) => formatProperties({ account, domains: splitList(domains).join(";") });
  return openForm({
    title: "ACME domains",
    load: () => get<NodeConfig>(`${path}/config`).then((config) => ({ ...config, ...parseProperties(config.acme) })),
    fields: [
      {
        name: "domains",
        label: "Domains",
        type: "chips",
        separator: ";",
        errorKey: "acme",
        hint: "Each must reach this node on port 80.",
      },
      { name: "account", label: "Account", options: listOptions(ACCOUNTS, "name") },
    ],
    request: (values, initial) => put(`${path}/config`, updateParams({ acme: acme(values) }, initial)),
  });
}

function Acme({ path }: { path: string }) {
  const config = useApi<NodeConfig>(`${path}/config`);
  const { domains: listed, account = "default" } = parseProperties(config.data?.acme);
  const numbered = Object.entries(config.data ?? {})
    .filter(([key]) => key.startsWith("acmedomain"))
    .map(([, value]) => parseProperties(value, "domain"))
    .filter(({ plugin = "standalone" }) => plugin === "standalone");
  const domains = [...splitList(listed), ...numbered.map(({ domain }) => domain)].join(", ");
  const order = () =>
    openForm({
      title: "Order certificate",
      submitLabel: "Order",
      intro: `A certificate for ${domains} replaces the current one and is renewed automatically.`,
      request: () => post(`${path}/certificates/acme/certificate`, { force: 1 }),
    });
  const revoke = () =>
    confirmAction(
      "Revoke certificate",
      "The certificate authority revokes the certificate. The node uses its cluster certificate again.",
      del(`${path}/certificates/acme/certificate`),
      "Revoke",
    );
  const disabled = needsRoot();
  const accounts = useApi<Result<"/cluster/acme/account">>(ACCOUNTS);
  const noAccount = !domains && accounts.data?.length === 0 && "Register an account first";
  const deactivate = (name: string) =>
    confirmAction(
      `Deactivate ${name}`,
      "Certificates of this account can no longer be renewed.",
      del(ACCOUNTS + url`/${name}`),
      "Deactivate",
    );
  return (
    <>
      <Card
        title="Automatic certificates (ACME)"
        toolbar={
          <>
            <Button label="Edit domains" disabled={noAccount} run={() => editDomains(path)} />
            {domains && <Button label="Revoke certificate" run={revoke} />}
            <Button label="Order certificate" disabled={!domains && "Add a domain first"} run={order} />
          </>
        }
      >
        <Loaded query={config}>
          {() => <Facts items={{ Domains: domains || "None", Account: domains && account }} />}
        </Loaded>
      </Card>
      <Table
        title="ACME accounts"
        query={accounts}
        empty="No account is registered."
        columns={[{ title: "Name", value: "name" }]}
        toolbar={<Button label="Register account" icon={Plus} disabled={disabled} run={chooseDirectory} />}
        actions={({ name }) => [{ label: "Deactivate", danger: true, disabled, run: () => deactivate(name) }]}
      />
    </>
  );
}

export default function Certificates({ node }: { node: string }) {
  const path = url`/nodes/${node}`;
  const disabled = needs(path, "Sys.Modify");
  const remove = {
    label: "Remove",
    danger: true,
    disabled,
    run: () =>
      confirmAction(
        "Remove certificate",
        "The certificate and its private key are deleted. The node uses its cluster certificate again.",
        del(`${path}/certificates/custom`),
      ),
  };
  return (
    <>
      <Table
        title="Certificates"
        query={useApi<Certificate[]>(`${path}/certificates/info`)}
        toolbar={
          <Button label="Upload certificate" icon={Upload} primary disabled={disabled} run={() => upload(path)} />
        }
        actions={(entry) => [
          { label: "Details", run: () => showCertificate(entry) },
          ...(entry.filename === "pveproxy-ssl.pem" ? [remove] : []),
        ]}
        columns={[
          { title: "File", value: "filename" },
          { title: "Subject", value: "subject", wrap: true, secondary: true },
          { title: "Expires", value: ({ notafter }) => dateTime(notafter).slice(0, 10) },
        ]}
      />
      {can("/", "Sys.Modify") && <Acme path={path} />}
    </>
  );
}
