/** The password of a restic repository, and the sheet for reading it without the cluster. */

import { get, post, url } from "@/api";
import { t } from "@/lib/i18n";
import { onlineNodes, storages } from "@/state";
import { type Action, type Field, openForm, Preformatted, showDialog } from "@/ui";

const KEEP = t`Keep a copy outside the cluster. The backups cannot be read without it.`;

export const passwordFields = (label: string): Field[] => [
  { name: "password", label, type: "password", required: true, hint: KEEP },
  {
    name: "repeated",
    label: t`Repeat password`,
    type: "password",
    required: true,
    validate: (value, { password }) => value !== password && t`The passwords differ.`,
  },
];

export function repositoryActions(storage: string, disabled?: string): Action[] {
  const node = storages.value.find((one) => one.storage === storage && onlineNodes.value.includes(one.node))?.node;
  return [
    {
      label: t`Change password`,
      disabled: disabled || (!node && t`No online node has this storage.`),
      run: () =>
        openForm({
          title: t`Change the password of ${storage}`,
          submitLabel: t`Change`,
          intro: t`The repository gets a new key, and the old password stops working. All backups stay readable.`,
          fields: passwordFields(t`New password`),
          request: ({ password }) => post(url`/nodes/${node}/storage/${storage}/password`, { password }),
        }),
    },
    {
      label: t`Recovery sheet`,
      disabled,
      run: async () =>
        showDialog(
          t`Recovery sheet`,
          <Preformatted>{await get<string>(url`/storage/${storage}/recovery-sheet`)}</Preformatted>,
          true,
        ),
    },
  ];
}
