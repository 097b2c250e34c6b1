import { get, type Result, type Row, url } from "@/api";
import { splitList } from "@/lib/format";
import { c, t } from "@/lib/i18n";
import { canAnywhere, session } from "@/state";
import { CrudTable, type Field, listOptions, overwriteParams, showDialog, type Values } from "@/ui";
import { changePassword, SecondFactors } from "./Security";

type User = Row<"/access/users">;

const hasPassword = ({ realm }: Values) => realm === "pve";
const IDENTITY: Field[] = [
  { name: "name", label: t`User name`, required: true, errorKey: "userid" },
  { name: "realm", label: t`Realm`, required: true, default: "pve", options: listOptions("/access/domains", "realm") },
  { name: "password", label: t`Password`, type: "password", when: hasPassword },
  {
    name: "repeat",
    label: t`Repeat password`,
    type: "password",
    when: (values) => hasPassword(values) && values.password,
    required: true,
    validate: (value, { password }) => value !== password && t`The passwords differ.`,
  },
];
const DETAILS: Field[] = [
  { name: "firstname", label: t`First name` },
  { name: "lastname", label: t`Last name` },
  { name: "email", label: t`Email` },
  { name: "expire", label: t`Expires`, type: "date" },
  { name: "groups", label: t`Groups`, type: "multiselect", options: listOptions("/access/groups", "groupid") },
  { name: "comment", label: t`Comment`, wide: true },
  { name: "enable", label: t`Enabled`, type: "checkbox", default: 1 },
];

async function load({ userid }: User) {
  const user = await get<Result<"/access/users/{userid}">>(url`/access/users/${userid}`);
  return { ...user, groups: user.groups.join(",") };
}

export default function Users() {
  const disabled = canAnywhere("User.Modify") ? undefined : t`Requires User.Modify`;
  return (
    <CrudTable<User>
      title={t`Users`}
      noun={c("item").t`user`}
      path="/access/users"
      params={{ full: 1 }}
      idKey="userid"
      switchKey="enable"
      cannotSwitch={({ userid }) => userid === session.value?.user && t`This would log you out`}
      disabled={disabled}
      load={load}
      fields={(user) => (user ? DETAILS : [...IDENTITY, ...DETAILS])}
      toCreate={({ name = "", realm, repeat: _repeat, ...values }) => ({ userid: `${name}@${realm}`, ...values })}
      toUpdate={overwriteParams}
      referredAs="user"
      removal={({ userid }) => t`The password, second factors, API tokens and permissions of ${userid} are deleted.`}
      actions={(user) => [
        {
          label: t`Change password`,
          disabled: disabled || (user["realm-type"] !== "pve" && t`The realm manages this password`),
          run: () => changePassword(user.userid),
        },
        {
          label: t`Second factors`,
          disabled,
          run: () => showDialog(user.userid, <SecondFactors userid={user.userid} />, true),
        },
      ]}
      columns={[
        { title: t`User`, value: "userid" },

        { title: t`Name`, value: (user) => [user.firstname, user.lastname].join(" ").trim(), secondary: true },
        { title: t`Groups`, value: (user) => splitList(user.groups).join(", "), secondary: true },
        { title: t`Expires`, value: "expire", time: t`Never`, secondary: true },
        { title: t`Comment`, value: "comment", secondary: true, wrap: true },
      ]}
    />
  );
}
