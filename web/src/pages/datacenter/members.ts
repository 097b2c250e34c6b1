/** Dialogs that rename, readdress or remove a cluster member. */

import { del, put, url } from "@/api";
import { msgid, plural, t } from "@/lib/i18n";
import { guests, needsRoot, noQuorum } from "@/state";
import { type Action, openForm, withUsers } from "@/ui";

interface Member {
  name: string;
  ip?: string;
  online?: number;
  local?: number;
}

const memberPath = (name: string) => url`/cluster/config/nodes/${name}`;

const rename = ({ name }: Member) =>
  openForm({
    title: t`Rename ${name}`,
    submitLabel: t`Rename`,
    intro: t`Guests keep running. Permissions, storages, HA rules and jobs get the new name too.`,
    fields: [{ name: "new-name", label: t`New name`, required: true, hint: t`Letters, digits and hyphens.` }],
    request: (values) => put(`${memberPath(name)}/name`, values),
  });

const readdress = ({ name, ip }: Member) =>
  openForm({
    title: t`Change the address of ${name}`,
    fields: [
      { name: "address", label: t`Address`, required: true, default: ip, hint: t`The host must already have it.` },
    ],
    request: (values) => put(`${memberPath(name)}/address`, values),
  });

function remove({ name, online }: Member) {
  const owned = guests.value.filter(({ node }) => node === name);
  const ids =
    owned
      .slice(0, 10)
      .map(({ vmid }) => vmid)
      .join(", ") + (owned.length > 10 ? ` ${t`and others`}` : "");
  return openForm({
    title: t`Remove ${name} from the cluster`,
    submitLabel: t`Remove`,
    danger: true,
    intro: withUsers(
      [
        t`${name} loses its certificate, and needs a new join token to come back.`,
        online ? t`It is still online.` : "",
        owned.length
          ? plural(
              owned.length,
              msgid`It owns # guest (${ids}), which can no longer be managed there.`,
              `It owns # guests (${ids}), which can no longer be managed there.`,
            )
          : "",
      ].join(" "),
      "node",
      name,
    ),
    fields: [
      {
        name: "typed",
        label: t`Type ${name} to confirm`,
        required: true,
        validate: (value) => value !== name && t`Type ${name}.`,
      },
      {
        name: "force",
        label: t`Remove it although it is online or owns guests`,
        type: "checkbox",
        wide: true,
        when: () => online || owned.length,
      },
    ],
    request: ({ force }) => del(memberPath(name), { force }),
  });
}

export function memberActions(member: Member): Action[] {
  const disabled = needsRoot() || noQuorum();
  const offline = !member.online && t`${member.name} is offline`;
  return [
    { label: t`Rename`, disabled: disabled || offline, run: () => rename(member) },
    { label: t`Change address`, disabled: disabled || offline, run: () => readdress(member) },
    {
      label: t`Remove`,
      danger: true,
      disabled: disabled || (Boolean(member.local) && t`You are connected to this node. Log in on another one.`),
      run: () => remove(member),
    },
  ];
}
