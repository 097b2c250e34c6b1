import { get, type Result, type Row, url } from "@/api";
import { dateTime, splitList } from "@/lib/format";
import { canAnywhere } from "@/state";
import { CrudTable, type Field, listOptions, overwriteParams, Status, showDialog, type Values } from "@/ui";
import { changePassword, SecondFactors } from "./Security";

type User = Row<"/access/users">;

const hasPassword = ({ realm }: Values) => realm === "pve";
const IDENTITY: Field[] = [
  { name: "name", label: "User name", required: true, errorKey: "userid" },
  { name: "realm", label: "Realm", required: true, default: "pve", options: listOptions("/access/domains", "realm") },
  { name: "password", label: "Password", type: "password", when: hasPassword },
  {
    name: "repeat",
    label: "Repeat password",
    type: "password",
    when: (values) => hasPassword(values) && values.password,
    required: true,
    validate: (value, { password }) => value !== password && "The passwords differ.",
  },
];
const DETAILS: Field[] = [
  { name: "firstname", label: "First name" },
  { name: "lastname", label: "Last name" },
  { name: "email", label: "Email" },
  { name: "expire", label: "Expires", type: "date" },
  { name: "groups", label: "Groups", type: "multiselect", options: listOptions("/access/groups", "groupid") },
  { name: "comment", label: "Comment", wide: true },
  { name: "enable", label: "Enabled", type: "checkbox", default: 1 },
];

async function load({ userid }: User) {
  const user = await get<Result<"/access/users/{userid}">>(url`/access/users/${userid}`);
  return { ...user, groups: user.groups.join(",") };
}

export default function Users() {
  const disabled = canAnywhere("User.Modify") ? undefined : "Requires User.Modify";
  return (
    <CrudTable<User>
      title="Users"
      noun="user"
      path="/access/users"
      params={{ full: 1 }}
      idKey="userid"
      disabled={disabled}
      load={load}
      fields={(user) => (user ? DETAILS : [...IDENTITY, ...DETAILS])}
      toCreate={({ name = "", realm, repeat: _repeat, ...values }) => ({ userid: `${name}@${realm}`, ...values })}
      toUpdate={overwriteParams}
      referredAs="user"
      removal={({ userid }) => `The password, second factors, API tokens and permissions of ${userid} are deleted.`}
      actions={(user) => [
        {
          label: "Change password",
          disabled: disabled || (user["realm-type"] !== "pve" && "The realm manages this password"),
          run: () => changePassword(user.userid),
        },
        {
          label: "Second factors",
          disabled,
          run: () => showDialog(user.userid, <SecondFactors userid={user.userid} />, true),
        },
      ]}
      columns={[
        { title: "User", value: "userid" },
        { title: "Status", value: "enable", render: (user) => <Status value={user.enable ? "enabled" : "disabled"} /> },
        { title: "Name", value: (user) => [user.firstname, user.lastname].join(" ").trim(), secondary: true },
        { title: "Groups", value: (user) => splitList(user.groups).join(", "), secondary: true },
        { title: "Expires", value: (user) => (user.expire ? dateTime(user.expire) : "Never"), secondary: true },
        { title: "Comment", value: "comment", secondary: true, wrap: true },
      ]}
    />
  );
}
