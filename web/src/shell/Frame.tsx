import type { ComponentChildren } from "preact";
import { useEffect, useErrorBoundary } from "preact/hooks";
import { errorText, useQuery } from "@/api";
import { HelpLink } from "@/components/HelpLink";
import { t } from "@/lib/i18n";
import { type PageOf, pagesFor, type Scope, type ScopeProps } from "@/pages/registry";
import { link, route } from "@/state";
import { Button, Loading, Notice } from "@/ui";
import { InPage } from "@/ui/useTableState";
import { PageMenu } from "./PageMenu";

interface FrameProps<S extends Scope> {
  scope: S;
  /** The link segments that identify the object. */
  ids?: unknown[];
  props: ScopeProps[S];
  title: string;
  subtitle?: ComponentChildren;
  badges?: ComponentChildren;
  actions?: ComponentChildren;
  /** Shown above each of the pages. */
  notice?: ComponentChildren;
}

function LazyPage<Props extends object>({ page, props }: { page: PageOf<Props>; props: Props }) {
  const [crash] = useErrorBoundary(console.error);
  const { data, error } = useQuery(page.id, page.load, { live: false });
  if (crash || error) {
    return (
      <Notice tone="error">
        <p>{t`Cannot show this page: ${error ?? errorText(crash)}`}</p>
        <Button label={t`Reload`} run={() => location.reload()} />
      </Notice>
    );
  }
  return data ? <data.default {...props} /> : <Loading />;
}

/** The heading, page menu and current page of one object. */
export function Frame<S extends Scope>({
  scope,
  ids = [],
  props,
  title,
  subtitle,
  badges,
  actions,
  notice,
}: FrameProps<S>) {
  const pages = pagesFor(scope, props);
  const current = pages.find((page) => page.id === route.value[ids.length + 1]) ?? pages.at(0);
  const key = link(scope, ...ids, current?.id);
  useEffect(() => {
    document.title = [title, current?.title, "Kvorum"].join(" · ");
  }, [title, key]);
  return (
    <div class="frame">
      <div class="frame-header">
        <div class="grow toolbar">
          <h1>{title}</h1>
          {badges}
          <p class="muted">{subtitle}</p>
        </div>
        <div class="toolbar" key={link(scope, ...ids)}>
          {actions}
          <HelpLink topic={`${scope}/${current?.id}`} />
        </div>
      </div>
      <PageMenu scope={scope} pages={pages} current={current} href={(id) => link(scope, ...ids, id)} />
      <div class="page" key={key}>
        {notice}
        <InPage.Provider value={true}>{current && <LazyPage page={current} props={props} />}</InPage.Provider>
      </div>
    </div>
  );
}
