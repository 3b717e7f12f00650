import type { ComponentChildren } from "preact";

/** The links are relative, because a reverse proxy may add a path prefix. */
const LINKS = { Cluster: "./#cluster", Keys: "./#keys", Load: "./#load", Playground: "./playground" };

interface HeaderProps {
  readonly currentPage: keyof typeof LINKS;
  /** Whether the page is served on its own, without a cluster. If so, the header omits the links to the other pages. */
  readonly isServedWithoutCluster?: boolean;
  /** Content for the right end of the header. */
  readonly children?: ComponentChildren;
}

/** The top of every page. */
export function Header({ currentPage, isServedWithoutCluster = false, children }: HeaderProps) {
  const links = Object.entries(LINKS).filter(([name]) => !isServedWithoutCluster || name === currentPage);
  return (
    <header class="site-header">
      <span class="brand">RaftKV</span>
      <nav aria-label="Pages">
        {links.map(([name, href]) => (
          <a key={name} href={href} aria-current={name === currentPage ? "page" : undefined}>
            {name}
          </a>
        ))}
      </nav>
      <div class="row">{children}</div>
    </header>
  );
}
