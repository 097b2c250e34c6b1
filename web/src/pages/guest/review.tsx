/** The last step of the creation wizards. */

import type { Params } from "@/api";
import { allOf, compareText } from "@/lib/format";
import { jt, t } from "@/lib/i18n";
import { storages } from "@/state";
import { Facts, isChecked, Notice, type Values, volumeLabel } from "@/ui";
import { type Config, parseOption, VOLUME_KEY } from "./config";
import { Described, RawToggle, showsRaw } from "./Described";
import { describeCpu, describeMemory, describeOption, optionLabel } from "./describe";

/** Parameters that the opening sentence or a combined row covers. */
const COVERED = /^(vmid|name|hostname|pool|start|memory|balloon|swap|cores|sockets|cpu|numa)$/;
/** The order of the rows. Other options follow. */
const ORDER = [/^os/, VOLUME_KEY, /^net/, /^boot/];

function rank(key: string): number {
  const found = ORDER.findIndex((pattern) => pattern.test(key));
  return found < 0 ? ORDER.length : found;
}

function row(key: string, value: unknown) {
  if (key === "password") return [t`Root password`, t`Set`];
  if (key === "ostemplate") return [t`Template`, volumeLabel(String(value))];
  if (key === "ssh-public-keys") return [t`SSH public keys`, String(value).replace(/AAAA\S+(\S{8})/g, "…$1")];
  return [optionLabel(key, value), <Described {...describeOption(key, value)} empty={t`None`} />];
}

/** Return the storages of the guest's volumes that no other node can read. */
function localStorages(config: Config): string[] {
  const used = Object.keys(config)
    .filter((key) => VOLUME_KEY.test(key))
    .map((key) => parseOption(key, config[key]).file.split(":")[0]);
  return [...new Set(used)].filter((name) => storages.value.some(({ storage, shared }) => storage === name && !shared));
}

export function Review({ type, values, params }: { type: string; values: Values; params: Params }) {
  const config = Object.fromEntries(Object.entries(params).filter(([, value]) => value !== undefined)) as Config;
  const keys = Object.keys(config).sort((a, b) => rank(a) - rank(b) || compareText(a, b));
  const name = config.name ?? config.hostname;
  const local = isChecked(values.ha) ? localStorages(config) : [];
  const items =
    showsRaw.value === "yes"
      ? Object.fromEntries(keys.map((key) => [key, <code>{key === "password" ? "***" : config[key]}</code>]))
      : {
          [t`Processors`]: <Described {...describeCpu(config, type)} />,
          [t`Memory`]: <Described {...describeMemory(config)} />,
          ...Object.fromEntries(keys.filter((key) => !COVERED.test(key)).map((key) => row(key, config[key]))),
        };
  const subject = (
    <strong>
      {type === "qemu" ? "VM" : t`Container`} {config.vmid}
      {name && ` (${name})`}
    </strong>
  );
  const node = <strong>{String(values.node)}</strong>;
  const place = config.pool ? jt`${node} in the pool ${config.pool}` : node;
  return (
    <>
      <div class="toolbar">
        <p class="grow review-lead">
          {isChecked(config.start)
            ? jt`${subject} will be created on ${place} and started.`
            : jt`${subject} will be created on ${place} and stay stopped.`}
          {isChecked(values.ha) && ` ${t`HA will manage it.`}`}
        </p>
        <RawToggle />
      </div>
      {local.length > 0 && (
        <Notice tone="warning">
          {t`The guest cannot fail over while it has a disk or ISO image on ${allOf(local)}, which other nodes cannot read.`}
        </Notice>
      )}
      <Facts items={items} />
    </>
  );
}
