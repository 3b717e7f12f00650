/** A name server over UDP, with faults. It answers A, AAAA, PTR and SRV queries from its own records, and never asks another server. */
import { createSocket, type RemoteInfo, type Socket } from "node:dgram";
import { once } from "node:events";
import { isIPv4, isIPv6 } from "node:net";
import * as dns from "dns-packet";

const TTL_SECONDS = 5;
const RESPONSE_CODES = { ok: 0, servfail: 2, nxdomain: 3 } as const;

export type NameFault = "silent" | "nxdomain" | "servfail" | { readonly delayMs: number };

/** The addresses of each name, or for SRV each "host:port". Names are in lower case, without the last dot. */
export type Records = Map<string, readonly string[]>;

export interface NameServerOptions {
  /** Default: 127.0.0.1. */
  readonly ip?: string;
  /** Default: a free port. */
  readonly port?: number;
  /** Several servers can share their records. */
  readonly records?: Records;
}

export interface Query {
  readonly name: string;
  readonly type: string;
  /** The IP address of the client. */
  readonly from: string;
}

export class NameServer implements Disposable {
  /** A change applies to the next query. */
  readonly records: Records;
  /** All queries so far, also the unanswered ones. */
  readonly queries: Query[] = [];
  readonly ip: string;
  readonly port: number;
  readonly #socket: Socket;
  #faultFor: (client: string) => NameFault | null = () => null;
  #staleRecords: Records | null = null;
  #isClosed = false;

  private constructor(socket: Socket, records: Records) {
    this.records = records;
    this.ip = socket.address().address;
    this.port = socket.address().port;
    this.#socket = socket;
    socket.on("message", (message, client) => void this.#serve(message, client));
    // A client may be gone when its answer is sent.
    socket.on("error", () => {});
  }

  static async start(options: NameServerOptions = {}): Promise<NameServer> {
    const { ip = "127.0.0.1", port = 0, records = new Map() } = options;
    const socket = createSocket("udp4");
    await once(socket.bind(port, ip), "listening");
    return new NameServer(socket, records);
  }

  /** "IP:port", as `setServers` of node:dns takes it. */
  get address(): string {
    return `${this.ip}:${this.port}`;
  }

  /** Replaces the fault. It applies to the clients with these IP addresses, or to all. */
  fail(fault: NameFault, clients?: readonly string[]): void {
    this.#faultFor = (client) => (clients === undefined || clients.includes(client) ? fault : null);
  }

  /** Answers with the present records until `heal`, so that later changes leave the names stale. */
  freeze(): void {
    this.#staleRecords = new Map(this.records);
  }

  heal(): void {
    this.#faultFor = () => null;
    this.#staleRecords = null;
  }

  /** Closes the port, so that queries are refused. */
  close(): void {
    if (!this.#isClosed) this.#socket.close();
    this.#isClosed = true;
  }

  [Symbol.dispose](): void {
    this.close();
  }

  async #serve(message: Buffer, client: RemoteInfo): Promise<void> {
    const { id, questions = [] } = dns.decode(message);
    const [question] = questions;
    if (question === undefined) return;
    this.queries.push({ name: question.name.toLowerCase(), type: question.type, from: client.address });
    const fault = this.#faultFor(client.address);
    if (fault === "silent") return;
    const isError = typeof fault === "string";
    const answers = isError ? null : answersTo(question, this.#staleRecords ?? this.records);
    const outcome = answers === null ? "nxdomain" : "ok";
    const flags = dns.RECURSION_DESIRED | dns.RECURSION_AVAILABLE | RESPONSE_CODES[isError ? fault : outcome];
    const response = dns.encode({ type: "response", id, flags, questions, answers: answers ?? [] });
    if (fault !== null && !isError) await Bun.sleep(fault.delayMs);
    if (!this.#isClosed) this.#socket.send(response, client.port, client.address);
  }
}

/** Returns null if the name does not exist. Only IPv4 addresses have PTR records. */
function answersTo({ name, type }: dns.Question, records: Records): dns.Answer[] | null {
  if (type === "PTR") {
    const ip = name.split(".").slice(0, -2).toReversed().join(".");
    const owners = [...records].filter(([, ips]) => ips.includes(ip));
    return owners.length === 0 ? null : owners.map(([data]) => ({ name, type, ttl: TTL_SECONDS, data }));
  }
  const ips = records.get(name.toLowerCase());
  if (ips === undefined) return null;
  if (type === "SRV") {
    const targets = ips.map((each) => each.split(":"));
    return targets.map(([target = "", port]) => ({
      name,
      type,
      ttl: TTL_SECONDS,
      data: { target, port: Number(port) },
    }));
  }
  if (type !== "A" && type !== "AAAA") return [];
  return ips.filter(type === "A" ? isIPv4 : isIPv6).map((data) => ({ name, type, ttl: TTL_SECONDS, data }));
}
