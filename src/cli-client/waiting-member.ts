import type { TlsFiles } from "../net/grpc/tls/tls-credentials.ts";
import { fetchFrom } from "../net/dialing/http-fetch.ts";

/**
 * Resolves to what the member at `address` waits for; null if it does not tell. Until its cluster exists, a member leaves gRPC on its
 * client port unanswered, as etcd does. It answers HTTP.
 */
export async function askWhyWaiting(address: string, tlsFiles: TlsFiles | null): Promise<string | null> {
  const { code, error } = await fetchFrom(address, "/v3/raftkv/Status", tlsFiles, "{}")
    .then((text) => Object(JSON.parse(text)))
    .catch(() => ({}));
  return code === "UNAVAILABLE" && typeof error === "string" ? error : null;
}
