/** Serves the web pages. This is the only file of web/ that runs in a RaftKV process. */
import { basename } from "node:path";
import { requireDefined } from "../base/assert.ts";
import dashboard from "./dashboard/dashboard.html";
import playground from "./playground/playground.html";

const PAGES: ReadonlyMap<string, Bun.HTMLBundle> = new Map([
  ["/", dashboard],
  ["/playground", playground],
]);

/**
 * A proxy may serve the dashboard at "/prefix" as well as at "/prefix/". Relative URLs work only from the latter, and
 * only the browser knows which one it has asked for.
 */
const ADD_SLASH_SCRIPT =
  'if (!location.pathname.endsWith("/")) location.replace(`${location.origin}${location.pathname}/${location.search}${location.hash}`)';
const ADD_SLASH_SCRIPT_HASH = new Bun.CryptoHasher("sha256").update(ADD_SLASH_SCRIPT).digest("base64");

/** These headers forbid loading resources from other origins. They also forbid framing, to prevent clickjacking. */
const SECURITY_HEADERS = {
  "content-security-policy": `default-src 'self'; script-src 'self' 'sha256-${ADD_SLASH_SCRIPT_HASH}'; img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'`,
  "x-content-type-options": "nosniff",
};

let cachedPageFiles: Promise<ReadonlyMap<string, Blob>> | null = null;

/** Returns the page at `path`, or a file that a page loads; null if there is none. */
export async function pageResponse(path: string): Promise<Response | null> {
  const file = (await (cachedPageFiles ??= filesByPath())).get(path);
  if (file === undefined) return null;
  // Scripts and styles can be cached forever, because their names contain a hash of their content.
  const caching = PAGES.has(path) ? "no-cache" : "max-age=31536000, immutable";
  return new Response(file, {
    headers: { ...SECURITY_HEADERS, "content-type": file.type, "cache-control": caching },
  });
}

async function filesByPath(): Promise<ReadonlyMap<string, Blob>> {
  const byPath = new Map<string, Blob>();
  for (const [pagePath, page] of PAGES) {
    for (const [name, file] of await bundledPageFiles(page)) {
      if (name.endsWith(".html")) byPath.set(pagePath, await withRelativeUrls(file, pagePath));
      else byPath.set(`/${basename(name)}`, file);
    }
  }
  return byPath;
}

/** Returns a page that also works under a reverse proxy's path prefix. The bundler writes absolute paths. */
async function withRelativeUrls(page: Blob, path: string): Promise<Blob> {
  const html = (await page.text()).replaceAll(/ (src|href)="\//g, ' $1="./');
  const script = path === "/" ? `<script>${ADD_SLASH_SCRIPT}</script>` : "";
  return new Blob([html.replace("<title>", () => `${script}<title>`)], { type: page.type });
}

/**
 * Returns a page's HTML, scripts and styles. The compiled executable has them embedded. When RaftKV runs from source,
 * this function bundles them.
 */
async function bundledPageFiles(
  page: Bun.HTMLBundle,
): Promise<readonly (readonly [name: string, file: Blob])[]> {
  if (Bun.isStandaloneExecutable) {
    return requireDefined(page.files, `${page.index} is not bundled`).map(({ path }) => [
      path,
      Bun.file(path),
    ]);
  }
  const { outputs } = await Bun.build({ entrypoints: [page.index], publicPath: "/" });
  return outputs.map((output) => [output.path, output]);
}
