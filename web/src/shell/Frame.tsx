import { type ComponentChildren, Fragment } from "preact";
import { useEffect, useErrorBoundary, useRef } from "preact/hooks";
import { errorText, useQuery } from "@/api";
import { HelpLink } from "@/components/HelpLink";
import { t } from "@/lib/i18n";
import { type PageOf, pagesFor, type Scope, type ScopeProps } from "@/pages/registry";
import { link, route } from "@/state";
import { Button, Loading, Notice } from "@/ui";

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
  const menu = useRef<HTMLElement>(null);
  useEffect(() => {
    document.title = t`${title} · ${current?.title} · Kvorum`;
    const reveal = () =>
      menu.current?.querySelector("[aria-current=page]")?.scrollIntoView({ block: "nearest", inline: "center" });
    reveal();
    // The menu becomes a row on a narrow screen.
    const observer = new ResizeObserver(reveal);
    if (menu.current) observer.observe(menu.current);
    return () => observer.disconnect();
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
      <nav ref={menu} class="page-menu" aria-label={t`Pages`}>
        {pages.map((page, index) => (
          <Fragment key={page.id}>
            {page.group !== pages[index - 1]?.group && <span class="page-group">{page.group}</span>}
            <a href={link(scope, ...ids, page.id)} aria-current={page === current && "page"}>
              <page.icon />
              {page.title}
            </a>
          </Fragment>
        ))}
      </nav>
      <div class="page" key={key}>
        {notice}
        {current && <LazyPage page={current} props={props} />}
      </div>
    </div>
  );
}
