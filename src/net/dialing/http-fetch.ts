import type { TlsFiles } from "../grpc/tls/tls-credentials.ts";
import { readPem } from "../grpc/tls/tls-pem.ts";

const TIMEOUT_MS = 1000;

/**
 * Sends a GET, or a POST if `body` is given. Resolves to the response body for any HTTP status, and to "" if the
 * request fails.
 */
export async function fetchBodyOrEmpty(
  address: string,
  path: string,
  tlsFiles: TlsFiles | null,
  body?: string,
): Promise<string> {
  const files = Object.entries(tlsFiles ?? {});
  try {
    const tls = Object.fromEntries(
      files.flatMap(([name, file]) => (typeof file === "string" ? [[name, readPem(file)]] : [])),
    );
    const response = await fetch(`${tlsFiles === null ? "http" : "https"}://${address}${path}`, {
      ...(body !== undefined && { method: "POST", body }),
      tls,
      // Ignore HTTP_PROXY, as gRPC calls to the same port do.
      proxy: false,
      redirect: "error",
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    return await response.text();
  } catch {
    return "";
  }
}
