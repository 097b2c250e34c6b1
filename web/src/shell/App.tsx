import type { FunctionComponent } from "preact";
import { useEffect, useState } from "preact/hooks";
import { get, type Result } from "@/api";
import { expired } from "@/api/credentials";
import { isOpenIdCallback, logOut } from "@/api/login";
import { Rollbacks } from "@/components/Rollbacks";
import { jt, t } from "@/lib/i18n";
import logo from "@/logo.svg";
import { connectionError, quorate, resources, session } from "@/state";
import { startSync } from "@/state/sync";
import { ContextMenu, classes, Dialog, Dialogs, Loading, Notice, Toasts } from "@/ui";
import { Content } from "./Content";
import { LoginForm } from "./LoginForm";
import { TaskPanel } from "./TaskPanel";
import { TopBar } from "./TopBar";
import { Tree } from "./Tree";

// A callback from the identity provider replaces any stored login.
if (isOpenIdCallback()) session.value = null;

function Banners() {
  return (
    <div class="banners">
      <Rollbacks />
      {connectionError.value && (
        <Notice tone="error">{jt`${<strong>{t`Connection lost.`}</strong>} ${connectionError.value} The data shown may be out of date. Reconnecting…`}</Notice>
      )}
      {!quorate.value && (
        <Notice tone="error">{jt`${<strong>{t`No quorum.`}</strong>} This node cannot reach a majority of the cluster. The configuration is read-only and guests cannot be started.`}</Notice>
      )}
    </div>
  );
}

function Workspace() {
  const [drawerOpen, setDrawerOpen] = useState(false);
  useEffect(() => (expired.value ? undefined : startSync()), [expired.value]);
  return (
    <div class={classes("app", drawerOpen && "drawer-open")}>
      <TopBar toggleDrawer={() => setDrawerOpen(!drawerOpen)} />
      <Banners />
      <Tree onNavigate={() => setDrawerOpen(false)} />
      <main>{resources.value ? <Content /> : <Loading />}</main>
      <TaskPanel />
      <ContextMenu />
      <Dialogs />
      <Toasts />
      {expired.value && (
        <Dialog title={t`Your login has expired`}>
          <div class="dialog-body">
            <p>{t`Log in again to continue. Open forms keep their input.`}</p>
            <LoginForm user={session.value?.user} />
          </div>
        </Dialog>
      )}
    </div>
  );
}

/** Return the set-up page once it is known that the node is in no cluster. */
function useSetupPage(): FunctionComponent | undefined {
  const [page, setPage] = useState<{ default: FunctionComponent }>();
  // A login made for the set-up names no cluster.
  const isSetupLogin = session.value?.cluster === "";
  const isLoggedIn = Boolean(session.value) && !expired.value;
  useEffect(() => {
    async function check() {
      if (!isSetupLogin) {
        if (isLoggedIn || !(await get<Result<"/cluster/config/setup">>("/cluster/config/setup")).needed) return;
        // The node has left its cluster. Only a page load lets the browser ask about its new certificate.
        if (session.value) return logOut();
      }
      setPage(await import("@/setup/Setup"));
    }
    // The login form reports an unreachable node.
    check().catch(() => {});
  }, [isSetupLogin, isLoggedIn]);
  return page?.default ?? (isSetupLogin ? Loading : undefined);
}

export function App() {
  const Setup = useSetupPage();
  if (Setup) return <Setup />;
  if (session.value) return <Workspace key={session.value.user} />;
  return (
    <main class="login">
      <div class="card">
        <img src={logo} alt="" width={44} height={44} />
        <div>
          <h1>{t`Log in to Kvorum`}</h1>
          <p class="muted">{location.hostname}</p>
        </div>
        <LoginForm />
      </div>
    </main>
  );
}
