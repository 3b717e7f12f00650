import type { TlsFiles } from "../../net/grpc/tls/tls-credentials.ts";
import { fetchBodyOrEmpty } from "../../net/dialing/http-fetch.ts";

/**
 * Resolves to the reason why the member at `address` is not serving yet; null if it reports none. The request uses
 * HTTP, because a member, like etcd, leaves gRPC calls unanswered until its cluster exists.
 */
export async function askWhyMemberIsNotServing(
  address: string,
  tlsFiles: TlsFiles | null,
): Promise<string | null> {
  const { code, error } = await fetchBodyOrEmpty(address, "/v3/raftkv/Status", tlsFiles, "{}")
    .then((text) => Object(JSON.parse(text)))
    .catch(() => ({}));
  return code === "UNAVAILABLE" && typeof error === "string" ? error : null;
}
