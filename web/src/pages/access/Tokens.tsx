import { Plus } from "lucide-preact";
import { del, get, post, put, type Result, url, useQuery } from "@/api";
import { yesNo } from "@/lib/format";
import { t } from "@/lib/i18n";
import { canAnywhere, route, session } from "@/state";
import {
  type Action,
  Button,
  Copyable,
  confirmAction,
  type Field,
  listOptions,
  Notice,
  openForm,
  overwriteParams,
  showDialog,
  Table,
  type Values,
} from "@/ui";

type Token = Awaited<ReturnType<typeof loadTokens>>[number];

const FIELDS: Field[] = [
  { name: "comment", label: t`Comment` },
  { name: "expire", label: t`Expires`, type: "date" },
  {
    name: "privsep",
    label: t`Separate privileges`,
    type: "checkbox",
    default: 1,
    hint: t`The token then needs its own permissions. Otherwise it has all of the user's.`,
  },
];

const tokenPath = ({ userid, tokenid = "NAME" }: Values) => url`/access/users/${userid}/token/${tokenid}`;

export async function loadTokens() {
  const users = await get<Result<"/access/users">>("/access/users", { full: 1 });
  return users.flatMap(({ userid, tokens = [] }) =>
    tokens.map((token) => ({ ...token, userid, id: `${userid}!${token.tokenid}` })),
  );
}

function showSecret(token: Result<"/access/users/{userid}/token/{tokenid}", "post">) {
  showDialog(
    t`API token`,
    <>
      <Notice tone="warning">{t`Store the secret now. It is not shown again.`}</Notice>
      <h3>{t`Token ID`}</h3>
      <Copyable text={token["full-tokenid"]} />
      <h3>{t`Secret`}</h3>
      <Copyable text={token.value} />
    </>,
  );
}

function add() {
  return openForm({
    title: t`Add API token`,
    submitLabel: t`Add`,
    fields: [
      { name: "tokenid", label: t`Name`, required: true },
      {
        name: "userid",
        label: t`User`,
        required: true,
        default: session.value?.user,
        options: listOptions("/access/users", "userid"),
      },
      ...FIELDS,
    ],
    request: ({ userid, tokenid, ...values }) => post(tokenPath({ userid, tokenid }), values),
    onDone: showSecret,
  });
}

function actions(token: Token): Action[] {
  const disabled = token.userid !== session.value?.user && !canAnywhere("User.Modify") && t`Requires User.Modify`;
  return [
    {
      label: t`Edit`,
      disabled,
      run: () =>
        openForm({
          title: t`Edit ${token.id}`,
          fields: FIELDS,
          initial: token,
          request: (values, initial) => put(tokenPath(token), overwriteParams(values, initial)),
        }),
    },
    {
      label: t`Renew secret`,
      disabled,
      run: () =>
        openForm({
          title: t`Renew ${token.id}`,
          submitLabel: t`Renew`,
          danger: true,
          intro: t`The current secret stops working immediately. The token keeps its permissions.`,
          request: () => put(tokenPath(token), { regenerate: 1 }),
          onDone: showSecret,
        }),
    },
    {
      label: t`Remove`,
      disabled,
      danger: true,
      run: () =>
        confirmAction(
          t`Remove ${token.id}`,
          t`Programs that use this token lose access immediately.`,
          del(tokenPath(token)),
        ),
    },
  ];
}

export default function Tokens() {
  const { data, error } = useQuery("tokens", loadTokens);
  const shown = data?.filter((token) => route.value[0] !== "account" || token.userid === session.value?.user);
  return (
    <Table
      title={t`API tokens`}
      query={{ data: shown, error }}
      rowKey={({ id }) => id}
      actions={actions}
      empty={t`No API tokens.`}
      toolbar={<Button label={t`Add token`} icon={Plus} primary run={add} />}
      columns={[
        { title: t`Token`, value: "id", wrap: true },
        { title: t`Separate privileges`, value: ({ privsep }) => yesNo(privsep), secondary: true },
        { title: t`Expires`, value: "expire", time: t`Never`, secondary: true },
        { title: t`Comment`, value: "comment", secondary: true, wrap: true },
      ]}
    />
  );
}
