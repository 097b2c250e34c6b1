import { Plus, Upload } from "lucide-preact";
import { del, get, post, put, type Result, type Row, url, useApi } from "@/api";
import { dateTime, splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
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
import { AcmePlugins, PLUGINS } from "./AcmePlugins";

type Certificate = Row<"/nodes/{node}/certificates/info">;
type NodeConfig = Result<"/nodes/{node}/config">;

const ACCOUNTS = "/cluster/acme/account";

function upload(path: string) {
  return openForm({
    title: t`Upload certificate`,
    submitLabel: t`Upload`,
    intro: t`The certificate replaces the one that this node uses on port 8006.`,
    fields: [
      { name: "certificates", label: t`Certificate chain (PEM)`, type: "textarea", required: true },
      { name: "key", label: t`Private key (PEM)`, type: "textarea", secret: true },
    ],
    request: (values) => post(`${path}/certificates/custom`, { ...values, force: 1 }),
  });
}

function showCertificate(entry: Certificate) {
  showDialog(
    entry.filename,
    <Facts
      items={{
        [t`Subject`]: entry.subject,
        [t`Issuer`]: entry.issuer,
        [t`Names`]: entry.san.join("\n"),
        [t`Valid`]: t`${dateTime(entry.notbefore)} to ${dateTime(entry.notafter)}`,
        [t`Key`]: t`${entry["public-key-type"]}, ${entry["public-key-bits"]} bits`,
        [t`Fingerprint`]: <code>{entry.fingerprint}</code>,
      }}
    />,
  );
}

function register(directory: unknown, terms?: string) {
  return openForm({
    title: t`Register ACME account`,
    submitLabel: t`Register`,
    fields: [
      { name: "name", label: t`Name`, required: true, default: "default" },
      { name: "contact", label: t`Email`, required: true },
      { name: "eab-kid", label: t`External account key ID`, advanced: true },
      { name: "eab-hmac-key", label: t`External account key`, type: "password", advanced: true },
      {
        name: "accept",
        label: t`I accept the terms of service`,
        type: "checkbox",
        default: 0,
        hint: terms,
        when: () => terms,
        validate: (value) => !value && t`Accept ${terms} to continue.`,
      },
    ],
    request: ({ accept: _accept, ...values }) => post(ACCOUNTS, { ...values, directory, tos_url: terms }),
  });
}

function chooseDirectory() {
  return openForm({
    title: t`Choose a certificate authority`,
    submitLabel: t`Next`,
    fields: [
      {
        name: "directory",
        label: t`ACME directory URL`,
        type: "text",
        required: true,
        options: listOptions("/cluster/acme/directories", "url"),
      },
    ],
    submit: (values) => get<Result<"/cluster/acme/meta">>("/cluster/acme/meta", values),
    onDone: ({ termsOfService }, { directory }) => register(directory, termsOfService),
  });
}

const STANDALONE = "standalone";
const DOMAIN_KEYS = [0, 1, 2, 3, 4, 5].map((index) => `acmedomain${index}`);

/** Return the ACME settings in a node's config. Names for another plugin than the first are `omitted`. */
function acmeSettings(config: Values = {}) {
  const { domains, account = "default" } = parseProperties(config.acme);
  const numbered = DOMAIN_KEYS.filter((key) => config[key]).map((key) => parseProperties(config[key], "domain"));
  const plugins = new Map([
    ...splitList(domains).map((name) => [name, STANDALONE] as const),
    ...numbered.map(({ domain, plugin = STANDALONE }) => [domain, plugin] as const),
  ]);
  const [plugin = STANDALONE] = plugins.values();
  const names = (isOrdered: boolean) =>
    [...plugins.keys()].filter((name) => (plugins.get(name) === plugin) === isOrdered);
  return { account, plugin, domains: names(true).join(";"), omitted: names(false).join(", ") };
}

/** Only the numbered options can name a plugin. */
function acmeOptions({ account, plugin, domains }: Values): Values {
  const names = splitList(domains);
  const byDns = plugin !== STANDALONE;
  const numbered = DOMAIN_KEYS.map((key, index) => [
    key,
    byDns && names[index] ? formatProperties({ domain: names[index], plugin }) : "",
  ]);
  return {
    acme: formatProperties({ account, domains: byDns ? "" : names.join(";") }),
    ...Object.fromEntries(numbered),
  };
}

function editDomains(path: string) {
  return openForm({
    title: t`ACME domains`,
    load: () => get<NodeConfig>(`${path}/config`).then((config) => ({ ...config, ...acmeSettings(config) })),
    fields: [
      {
        name: "domains",
        label: t`Domains`,
        type: "chips",
        separator: ";",
        errorKey: "acme",
        validate: (value, { plugin }) =>
          plugin !== STANDALONE &&
          splitList(value).length > DOMAIN_KEYS.length &&
          t`A DNS plugin validates at most ${DOMAIN_KEYS.length} names.`,
      },
      { name: "account", label: t`Account`, options: listOptions(ACCOUNTS, "name") },
      {
        name: "plugin",
        label: t`Plugin`,
        required: true,
        options: listOptions(PLUGINS, "plugin"),
        hint: t`With standalone, each name must reach this node on port 80.`,
      },
    ],
    request: (values, initial) => put(`${path}/config`, updateParams(acmeOptions(values), initial)),
  });
}

function Acme({ path }: { path: string }) {
  const config = useApi<NodeConfig>(`${path}/config`);
  const { account, plugin, domains: listed, omitted } = acmeSettings(config.data);
  const domains = splitList(listed).join(", ");
  const order = () =>
    openForm({
      title: t`Order certificate`,
      submitLabel: t`Order`,
      intro: t`A certificate for ${domains} replaces the current one and is renewed automatically.`,
      request: () => post(`${path}/certificates/acme/certificate`, { force: 1 }),
    });
  const revoke = () =>
    confirmAction(
      t`Revoke certificate`,
      t`The certificate authority revokes the certificate. The node uses its cluster certificate again.`,
      del(`${path}/certificates/acme/certificate`),
      t`Revoke`,
    );
  const disabled = needsRoot();
  const accounts = useApi<Result<"/cluster/acme/account">>(ACCOUNTS);
  const noAccount = !domains && accounts.data?.length === 0 && t`Register an account first`;
  const deactivate = (name: string) =>
    confirmAction(
      t`Deactivate ${name}`,
      t`Certificates of this account can no longer be renewed.`,
      del(ACCOUNTS + url`/${name}`),
      t`Deactivate`,
    );
  return (
    <>
      <Card
        title={t`Automatic certificates (ACME)`}
        toolbar={
          <>
            <Button label={t`Edit domains`} disabled={noAccount} run={() => editDomains(path)} />
            {domains && <Button key="revoke" label={t`Revoke certificate`} run={revoke} />}
            <Button label={t`Order certificate`} disabled={!domains && t`Add a domain first`} run={order} />
          </>
        }
      >
        <Loaded query={config}>
          {() => (
            <Facts
              items={{
                [t`Domains`]: domains || t`None`,
                [t`Account`]: domains && account,
                [t`Plugin`]: domains && plugin,
                [t`Left out`]: omitted && t`${omitted} (another plugin; editing the domains removes them)`,
              }}
            />
          )}
        </Loaded>
      </Card>
      <Table
        title={t`ACME accounts`}
        rowKey={({ name }) => name}
        query={accounts}
        empty={t`No account is registered.`}
        columns={[{ title: t`Name`, value: "name" }]}
        toolbar={<Button label={t`Register account`} icon={Plus} disabled={disabled} run={chooseDirectory} />}
        actions={({ name }) => [{ label: t`Deactivate`, danger: true, disabled, run: () => deactivate(name) }]}
      />
      <AcmePlugins />
    </>
  );
}

export default function Certificates({ node }: { node: string }) {
  const path = url`/nodes/${node}`;
  const disabled = needs(path, "Sys.Modify");
  const remove = {
    label: t`Remove`,
    danger: true,
    disabled,
    run: () =>
      confirmAction(
        t`Remove certificate`,
        t`The certificate and its private key are deleted. The node uses its cluster certificate again.`,
        del(`${path}/certificates/custom`),
      ),
  };
  const renew = {
    label: t`Renew CA`,
    disabled: needsRoot(),
    run: () =>
      confirmAction(
        t`Renew the cluster CA`,
        t`The CA keeps its key, and gets 20 more years and a new fingerprint. Guests keep running, but migrations in progress fail and unused join tokens stop working.`,
        post("/cluster/config/renew-ca"),
        t`Renew`,
      ),
  };
  return (
    <>
      <Table
        title={t`Certificates`}
        rowKey={({ filename }) => filename}
        query={useApi<Certificate[]>(`${path}/certificates/info`)}
        toolbar={
          <Button label={t`Upload certificate`} icon={Upload} primary disabled={disabled} run={() => upload(path)} />
        }
        actions={(entry) => [
          { label: t`Details`, run: () => showCertificate(entry) },
          ...(entry.filename === "pveproxy-ssl.pem" ? [remove] : []),
          ...(entry.filename === "pve-root-ca.pem" ? [renew] : []),
        ]}
        columns={[
          { title: t`File`, value: "filename" },
          { title: t`Subject`, value: "subject", wrap: true, secondary: true },
          { title: t`Expires`, value: ({ notafter }) => notafter, time: true },
        ]}
      />
      {can("/", "Sys.Modify") && <Acme path={path} />}
    </>
  );
}
