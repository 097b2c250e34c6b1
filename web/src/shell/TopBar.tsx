import { CircleUser, LogOut, Moon, PanelLeft, Search, Sun, SunMoon, UserCog } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { logOut } from "@/api/login";
import { t } from "@/lib/i18n";
import logo from "@/logo.svg";
import { CreateMenu } from "@/pages/guest/CreateMenu";
import { link, navigate, session } from "@/state";
import { theme } from "@/state/preferences";
import { type Action, Button, Menu } from "@/ui";
import { languageActions } from "./languages";
import { SearchDialog } from "./SearchDialog";

const setTheme = (value: typeof theme.value) => () => {
  theme.value = value;
};

const USER_ACTIONS: Action[] = [
  { label: t`My account`, icon: UserCog, run: () => navigate(link("account")) },
  { label: t`Light theme`, startsGroup: true, icon: Sun, run: setTheme("light") },
  { label: t`Dark theme`, icon: Moon, run: setTheme("dark") },
  { label: t`System theme`, icon: SunMoon, run: setTheme("system") },
  ...languageActions(),
  { label: t`Log out`, startsGroup: true, icon: LogOut, run: logOut },
];

export function TopBar({ toggleDrawer }: { toggleDrawer: () => void }) {
  const [searching, setSearching] = useState(false);
  useEffect(() => {
    function onKeyDown(event: KeyboardEvent) {
      // A layout without Latin letters has no K, so the key in its usual place counts.
      const isK = /^[ -~]$/.test(event.key) ? event.key.toLowerCase() === "k" : event.code === "KeyK";
      if (!isK || event.shiftKey || event.altKey || !(event.ctrlKey || event.metaKey)) return;
      event.preventDefault();
      setSearching(true);
    }
    addEventListener("keydown", onKeyDown);
    return () => removeEventListener("keydown", onKeyDown);
  }, []);
  return (
    <header class="topbar">
      <span class="phone-only">
        <Button label={t`Resources`} icon={PanelLeft} iconOnly run={toggleDrawer} />
      </span>
      <a class="brand" href={link("datacenter")}>
        <img src={logo} alt="" width={26} height={26} />
        Kvorum
      </a>
      <button
        type="button"
        class="button search-button"
        aria-label={t`Search Ctrl K`}
        onClick={() => setSearching(true)}
      >
        <Search />
        <span class="secondary grow">{t`Search`}</span> <kbd class="secondary">Ctrl K</kbd>
      </button>
      <CreateMenu />
      <Menu label={session.value?.user ?? ""} icon={CircleUser} actions={USER_ACTIONS} />
      {searching && <SearchDialog close={() => setSearching(false)} />}
    </header>
  );
}
