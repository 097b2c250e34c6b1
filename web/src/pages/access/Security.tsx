import { Plus } from "lucide-preact";
import { encode as encodeQr } from "uqr";
import { del, post, put, type Result, send, url, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { session } from "@/state";
import { Button, Card, Copyable, type Field, Menu, Notice, openForm, showDialog, Table } from "@/ui";

type Added = Result<"/access/tfa/{userid}", "post">;

const OWN_PASSWORD: Field = {
  name: "password",
  label: t`Your current password`,
  type: "password",
  hint: t`Not needed within ten minutes of logging in.`,
};
const DESCRIPTION: Field = { name: "description", label: t`Description` };
const KINDS: Record<string, string> = {
  totp: t`Authenticator app`,
  webauthn: t`Security key`,
  recovery: t`Recovery codes`,
};
const BASE32 = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

export function changePassword(userid: string) {
  return openForm({
    title: t`Change the password of ${userid}`,
    fields: [
      { ...OWN_PASSWORD, name: "confirmation-password", wide: true },
      { name: "password", label: t`New password`, type: "password", required: true },
      {
        name: "repeat",
        label: t`Repeat new password`,
        type: "password",
        required: true,
        validate: (value, values) => value !== values.password && t`The passwords differ.`,
      },
    ],
    request: ({ repeat: _repeat, ...values }) => put("/access/password", { userid, ...values }),
  });
}

function QrCode({ text }: { text: string }) {
  const { data, size } = encodeQr(text, { border: 4 });
  const squares = data.flatMap((row, y) => row.map((dark, x) => (dark ? `M${x} ${y}h1v1h-1z` : "")));
  return (
    <svg class="qr-code" viewBox={`0 0 ${size} ${size}`} role="img" aria-label={t`QR code`}>
      <path d={squares.join("")} />
    </svg>
  );
}

function addTotp(path: string, userid: string) {
  const secret = Array.from(crypto.getRandomValues(new Uint8Array(32)), (byte) => BASE32[byte % 32]).join("");
  const totp = url`otpauth://totp/Kvorum:${userid}?secret=${secret}&issuer=Kvorum`;
  return openForm({
    title: t`Add authenticator app`,
    submitLabel: t`Add`,
    intro: (
      <div class="stack">
        {t`Scan the QR code with the app, or enter the key.`}
        <QrCode text={totp} />
        <Copyable text={secret} />
      </div>
    ),
    fields: [
      { name: "value", label: t`Code from the app`, required: true, errorKey: "code" },
      OWN_PASSWORD,
      DESCRIPTION,
    ],
    submit: (values) => send(post(path, { type: "totp", totp, ...values })),
  });
}

function addSecurityKey(path: string) {
  return openForm({
    title: t`Add security key`,
    submitLabel: t`Add`,
    fields: [DESCRIPTION, OWN_PASSWORD],
    async submit(values) {
      const { startRegistration } = await import("@simplewebauthn/browser");
      const { challenge = "" } = await send<Added>(post(path, { type: "webauthn", ...values }));
      const credential = await startRegistration({ optionsJSON: JSON.parse(challenge).publicKey });
      return send(post(path, { type: "webauthn", ...values, value: JSON.stringify(credential) }));
    },
  });
}

function addRecoveryCodes(path: string) {
  return openForm<Added>({
    title: t`Create recovery codes`,
    submitLabel: t`Create`,
    fields: [OWN_PASSWORD],
    request: (values) => post(path, { type: "recovery", ...values }),
    onDone: ({ recovery = [] }) =>
      showDialog(
        t`Recovery codes`,
        <>
          <Notice tone="warning">{t`Store these codes now. They are not shown again, and each works once.`}</Notice>
          <Copyable text={recovery.join("\n")} />
        </>,
      ),
  });
}

export function SecondFactors({ userid }: { userid: string }) {
  const path = url`/access/tfa/${userid}`;
  const remove = (id: string) =>
    openForm({
      title: t`Remove second factor`,
      submitLabel: t`Remove`,
      danger: true,
      intro: t`${userid} can no longer log in with this factor.`,
      fields: [OWN_PASSWORD],
      request: (values) => del(path + url`/${id}`, values),
    });
  return (
    <Table
      title={t`Second factors`}
      rowKey={({ id }) => id}
      query={useApi<Result<"/access/tfa/{userid}">>(path)}
      empty={t`No second factor is set up.`}
      toolbar={
        <Menu
          label={t`Add`}
          icon={Plus}
          primary
          actions={[
            { label: KINDS.totp, run: () => addTotp(path, userid) },
            { label: KINDS.webauthn, run: () => addSecurityKey(path) },
            { label: KINDS.recovery, run: () => addRecoveryCodes(path) },
          ]}
        />
      }
      actions={({ id }) => [{ label: t`Remove`, danger: true, run: () => remove(id) }]}
      columns={[
        { title: t`Type`, value: ({ type }) => KINDS[type] ?? type },
        { title: t`Description`, value: "description" },
        { title: t`Added`, value: ({ created }) => created, time: true, secondary: true },
      ]}
    />
  );
}

export default function Security() {
  const userid = session.value?.user ?? "";
  const isLocal = userid.endsWith("@pve");
  return (
    <>
      <Card
        title={t`Password`}
        toolbar={isLocal && <Button label={t`Change password`} run={() => changePassword(userid)} />}
      >
        {isLocal
          ? t`Your password is stored in the cluster and works on every node.`
          : t`Your realm manages your password.`}
      </Card>
      <SecondFactors userid={userid} />
    </>
  );
}
