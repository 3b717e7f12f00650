import type { GrpcServerFactory } from "../../api/rpc-server.ts";
import { check } from "../checks/violation.ts";

/** Wraps `newServer` for one process, so that `listen` throws Violation if the process reopens a port (rule P22). */
export function forbidReopeningPorts(host: string, newServer: GrpcServerFactory): GrpcServerFactory {
  const opened = new Set<number>();
  return (options) => {
    const server = newServer(options);
    return {
      serve: (connection) => server.serve(connection),
      drain: (streamsMs, unaryMs) => server.drain(streamsMs, unaryMs),
      disconnectClients: (why) => server.disconnectClients(why),
      close: (graceMs) => server.close(graceMs),
      listen(hosts, port) {
        check(
          "Ports stay open",
          !opened.has(port),
          () => `${host} has closed port ${port}, and opens it again`,
        );
        opened.add(port);
        return server.listen(hosts, port);
      },
    };
  };
}
