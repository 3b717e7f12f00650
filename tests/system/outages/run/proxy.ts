/** A TCP proxy in front of a peer port. Arguments: IP PORT MEMBER_PORT. */
import { connect, createServer } from "node:net";

const [host = "", port, memberPort] = Bun.argv.slice(2);

createServer({ noDelay: true }, (caller) => {
  const member = connect({ host, port: Number(memberPort), noDelay: true });
  caller.on("error", () => member.destroy()).pipe(member);
  member.on("error", () => caller.destroy()).pipe(caller);
}).listen(Number(port), host);
