/**
 * Keeps out the websites that a user visits. A browser lets them send requests to localhost, in two ways:
 *
 *   directly           The header Origin names the website. Browsers send it with every POST.
 *   by DNS rebinding   The website points its own name at this machine, so the header Host has that name. TLS prevents this.
 */
import { isLoopback } from "../../base/loopback.ts";
import type { HttpRequest } from "../../net/grpc/http1.ts";
import { acceptsOnlyTls } from "../../net/tls.ts";

/** No website can point these at another machine. */
const FIXED_HOST = /^(?:localhost|[\d.]*|\[[\da-f:.]+\])$/;

/** Returns why a request may be from another website; null if it is not. The port listens on `hosts`. */
export function otherSiteRefusal(
  { header }: Pick<HttpRequest, "header">,
  hosts: readonly string[],
  isEncrypted = acceptsOnlyTls(),
): string | null {
  const [origin, host] = [header("origin"), header("host") ?? ""];
  // An attacker on the network can forge any page without TLS, and the browser would add its client certificate.
  const scheme = isEncrypted ? /^https:\/\// : /^https?:\/\//;
  if (origin !== null && origin.replace(scheme, "") !== host) return "this website may not call RaftKV";
  const name = host.replace(/:\d+$/, "").toLowerCase();
  if (isEncrypted || FIXED_HOST.test(name) || hosts.includes(name)) return null;
  // On a network, Prometheus and other programs use names that this process cannot know.
  if (origin === null && !hosts.every(isLoopback)) return null;
  return "this host name may belong to another website: use localhost, an IP address or TLS";
}
