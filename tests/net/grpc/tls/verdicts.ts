/** What a port and a client make of a certificate. `closeAll` ends both. */
import { openTls } from "../../../../src/net/grpc/client/client-socket.ts";
import { GrpcServer } from "../../../../src/net/grpc/server/server.ts";
import type { TlsFiles } from "../../../../src/net/grpc/tls/tls-credentials.ts";
import { listenTls } from "../../../../src/net/grpc/tls/tls-port.ts";
import { loadClientTls, loadServerTls, type TlsOptions } from "../../../../src/net/tls.ts";
import { call, ECHO, newClient, onCleanUp, serverOptions } from "../serving.ts";

const DEFAULTS = { allowsPlain: false, onReloadFailed: (): void => {} };

/** Starts a server, and returns its port. */
export function serveWith(
  files: TlsFiles,
  options: Partial<TlsOptions> = {},
  needsCertificate: boolean = true,
): number {
  const server = new GrpcServer(serverOptions());
  const tls = loadServerTls({ ...DEFAULTS, ...options, files }, needsCertificate);
  const listener = listenTls("127.0.0.1", 0, (socket) => server.serve(socket), tls);
  onCleanUp(() => listener.stop(true));
  return listener.port;
}

/** Resolves to "accepted" or the error, first with the certificate at the client and then with it at the server. */
export async function verdictsOn(
  files: TlsFiles,
  options: Partial<TlsOptions> = {},
): Promise<readonly string[]> {
  const verdict = async (isClientJudged: boolean): Promise<string> => {
    const tls = loadClientTls({ ...DEFAULTS, ...options, files, trustsAnyServer: isClientJudged });
    const client = newClient(serveWith(files, options, isClientJudged), {
      open: (address) => openTls(address, tls),
    });
    return (await call(client, ECHO)).error?.message ?? "accepted";
  };
  return [await verdict(true), await verdict(false)];
}
