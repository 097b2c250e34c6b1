import { useEffect, useState } from "preact/hooks";
import { expired } from "@/api/credentials";
import { isOpenIdCallback } from "@/api/login";
import { Rollbacks } from "@/components/Rollbacks";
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
        <Notice tone="error">
          <strong>Connection lost.</strong> {connectionError.value} The data shown may be out of date. Reconnecting…
        </Notice>
      )}
      {!quorate.value && (
        <Notice tone="error">
          <strong>No quorum.</strong> This node cannot reach a majority of the cluster. The configuration is read-only
          and guests cannot be started.
        </Notice>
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
        <Dialog title="Your login has expired">
          <div class="dialog-body">
            <p>Log in again to continue. Open forms keep their input.</p>
            <LoginForm user={session.value?.user} />
          </div>
        </Dialog>
      )}
    </div>
  );
}

export function App() {
  if (session.value) return <Workspace key={session.value.user} />;
  return (
    <main class="login">
      <div class="card">
        <img src={logo} alt="" width={44} height={44} />
        <div>
          <h1>Log in to Kvorum</h1>
          <p class="muted">{location.hostname}</p>
        </div>
        <LoginForm />
      </div>
    </main>
  );
}
