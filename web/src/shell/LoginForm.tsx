import type { PublicKeyCredentialRequestOptionsJSON } from "@simplewebauthn/browser";
import { useEffect, useRef, useState } from "preact/hooks";
import { errorText, get, post, type Result, send } from "@/api";
import { type Login, storeLogin } from "@/api/credentials";
import { finishOpenId, isOpenIdCallback, logOut, startOpenId } from "@/api/login";
import { capitalize } from "@/lib/format";
import { t } from "@/lib/i18n";
import { preference } from "@/state/preferences";
import { Button, Notice } from "@/ui";
import { LanguageMenu } from "./languages";

interface Factors {
  totp?: boolean;
  recovery?: number[];
  webauthn?: { publicKey: PublicKeyCredentialRequestOptionsJSON };
}

const lastRealm = preference<string>("realm", "");

/** Read the accepted second factors from a challenge of the form `PVE:!tfa!JSON:...`. */
function factorsOf(challenge: Login): Factors {
  return JSON.parse(decodeURIComponent(challenge.ticket.split(":")[1].replace("!tfa!", "")));
}

function answer(challenge: Login, response: string): Promise<Login> {
  return send(
    post("/access/ticket", { username: challenge.username, "tfa-challenge": challenge.ticket, password: response }),
  );
}

async function answerWithKey(challenge: Login, optionsJSON: PublicKeyCredentialRequestOptionsJSON): Promise<Login> {
  const { startAuthentication } = await import("@simplewebauthn/browser");
  return answer(challenge, `webauthn:${JSON.stringify(await startAuthentication({ optionsJSON }))}`);
}

/** The login form with its second-factor step. `user` fixes the account; unless `isOnlyUser`, a button offers another. */
export function LoginForm({ user, isOnlyUser }: { user?: string; isOnlyUser?: boolean }) {
  const [realms, setRealms] = useState<Result<"/access/domains">>([]);
  const [name, setName] = useState(user ?? "");
  const [secret, setSecret] = useState("");
  const [challenge, setChallenge] = useState<Login>();
  const [error, setError] = useState("");
  const [busy, setBusy] = useState(false);
  const form = useRef<HTMLFormElement>(null);

  const typedRealm = realms.find((entry) => name.endsWith(`@${entry.realm}`));
  const realm =
    typedRealm ??
    realms.find((entry) => entry.realm === lastRealm.value) ??
    realms.find((entry) => entry.default) ??
    realms.at(0);
  const isOpenId = realm?.type === "openid";
  const { webauthn, totp, recovery } = challenge ? factorsOf(challenge) : ({} as Factors);

  async function attempt(step: () => Promise<Login | undefined>) {
    setBusy(true);
    setError("");
    try {
      const login = await step();
      setSecret("");
      if (login?.NeedTFA) setChallenge(login);
      else if (login) storeLogin(login);
    } catch (failure) {
      setError(capitalize(errorText(failure)));
    }
    setBusy(false);
  }

  async function logIn(): Promise<Login | undefined> {
    if (challenge) {
      const code = secret.replaceAll(" ", "");
      return answer(challenge, `${/^\d{6,8}$/.test(code) ? "totp" : "recovery"}:${code}`);
    }
    if (isOpenId) return void (await startOpenId(realm.realm));
    return send(
      post("/access/ticket", { username: typedRealm || !realm ? name : `${name}@${realm.realm}`, password: secret }),
    );
  }

  useEffect(() => {
    get<typeof realms>("/access/domains").then(setRealms, (failure) => setError(errorText(failure)));
    if (isOpenIdCallback()) attempt(finishOpenId);
  }, []);
  useEffect(() => {
    if (!form.current?.querySelector("input:focus"))
      form.current?.querySelector<HTMLElement>("input:not([readonly])")?.focus();
  }, [challenge]);

  const secretProps = {
    required: true,
    value: secret,
    onInput: (event: { currentTarget: HTMLInputElement }) => setSecret(event.currentTarget.value),
  };
  return (
    <form
      ref={form}
      class="stack"
      onSubmit={(event) => {
        event.preventDefault();
        if (!busy) attempt(logIn);
      }}
    >
      {error && <Notice tone="error">{error}</Notice>}
      {!challenge && (!isOpenId || typedRealm) && (
        <label class="field">
          {t`User name`}
          <input
            required
            autocomplete="username"
            autocapitalize="off"
            readOnly={Boolean(user)}
            value={name}
            onInput={(event) => setName(event.currentTarget.value.trim())}
          />
        </label>
      )}
      {!challenge && !isOpenId && (
        <label class="field">
          {t`Password`}
          <input type="password" autocomplete="current-password" {...secretProps} />
        </label>
      )}
      {!challenge && !user && (
        <label class="field">
          {t`Realm`}
          <select
            value={realm?.realm}
            disabled={Boolean(typedRealm)}
            onChange={(event) => {
              lastRealm.value = event.currentTarget.value;
            }}
          >
            {realms.map((entry) => (
              <option key={entry.realm} value={entry.realm}>
                {entry.comment ? `${capitalize(entry.comment)} (${entry.realm})` : entry.realm}
              </option>
            ))}
          </select>
        </label>
      )}
      {challenge && webauthn && (
        <Button label={t`Use security key`} run={() => attempt(() => answerWithKey(challenge, webauthn.publicKey))} />
      )}
      {(totp || recovery) && (
        <label class="field">
          {totp ? t`Authenticator or recovery code` : t`Recovery code`}
          <input autocomplete="one-time-code" {...secretProps} />
        </label>
      )}
      {(!challenge || totp || recovery) && (
        <button type="submit" class="button primary" aria-disabled={busy}>
          {busy && <span class="spinner" />}
          {isOpenId && !challenge ? t`Continue to the identity provider` : t`Log in`}
        </button>
      )}
      {challenge && <Button label={t`Back`} run={() => setChallenge(undefined)} />}
      {user && !isOnlyUser && <Button label={t`Use another account`} run={logOut} />}
      {!challenge && !user && <LanguageMenu />}
    </form>
  );
}
