/** The password of a restic repository, and the sheet for reading it without the cluster. */
import { get, post, url } from "@/api";
import { onlineNodes, storages } from "@/state";
import { type Action, type Field, openForm, showDialog } from "@/ui";

const KEEP = "Keep a copy outside the cluster. The backups cannot be read without it.";

export const passwordFields = (label: string): Field[] => [
  { name: "password", label, type: "password", required: true, hint: KEEP },
  {
    name: "repeated",
    label: "Repeat password",
    type: "password",
    required: true,
    validate: (value, { password }) => value !== password && "The passwords differ.",
  },
];

export function repositoryActions(storage: string, disabled?: string): Action[] {
  const node = storages.value.find((one) => one.storage === storage && onlineNodes.value.includes(one.node))?.node;
  return [
    {
      label: "Change password",
      disabled: disabled || (!node && "No online node has this storage."),
      run: () =>
        openForm({
          title: `Change the password of ${storage}`,
          submitLabel: "Change",
          intro: "The repository gets a new key, and the old password stops working. All backups stay readable.",
          fields: passwordFields("New password"),
          request: ({ password }) => post(url`/nodes/${node}/storage/${storage}/password`, { password }),
        }),
    },
    {
      label: "Recovery sheet",
      disabled,
      run: async () =>
        showDialog(
          "Recovery sheet",
          <pre class="log">{await get<string>(url`/storage/${storage}/recovery-sheet`)}</pre>,
          true,
        ),
    },
  ];
}
