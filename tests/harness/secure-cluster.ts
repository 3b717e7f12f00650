import { readFileSync } from "node:fs";
import { join } from "node:path";
import { encodeMessage, type Field } from "../../src/base/protobuf/message-writer.ts";
import { bytesTag, MessageCursor } from "../../src/base/protobuf/message-cursor.ts";
import {
  createCa,
  createCertificate,
  type Certificate,
  type Subject,
} from "../../src/cli/shared/certificates.ts";
import { clientFilesIn } from "../../src/base/config/tls.ts";
import { openTls } from "../../src/net/grpc/client/client-socket.ts";
import { GrpcClient } from "../../src/net/grpc/client/client.ts";
import { TlsCredentials } from "../../src/net/grpc/tls/tls-credentials.ts";
import { services } from "../../src/net/wire/definition.ts";
import type { ServerStatus } from "../../src/net/wire/wire.ts";
import { call } from "../net/grpc/serving.ts";
import { Deployment, leaderAmong } from "./deployment.ts";
import { waitFor } from "./waiting.ts";

/** Stands for the frontend where the id of a server is expected. */
export const FRONTEND = -1;

/** The password of the users root and alice. */
export const PASSWORD = "correct-horse";

export const SERVER_HOSTS = ["localhost", "127.0.0.1"];

/** Writes the files that --tls needs into `directory`. */
export async function writeCertificate(
  directory: string,
  ca: Certificate,
  subject: Omit<Subject, "days">,
  trusted = ca.cert,
): Promise<void> {
  const { cert, key } = await createCertificate(ca, { ...subject, days: 1 });
  const files = { "ca.crt": trusted, "tls.crt": cert, "tls.key": key };
  for (const [name, text] of Object.entries(files)) await Bun.write(join(directory, name), text);
}

/** A frontend and three servers with TLS. There are certificates for "server", "root", "alice" and "guest", who is no user. */
export class SecureCluster {
  readonly deployment: Deployment;
  readonly #clients = new Map<string, GrpcClient>();

  private constructor(deployment: Deployment) {
    this.deployment = deployment;
  }

  static async start(settings: string): Promise<SecureCluster> {
    const cluster = new SecureCluster(await Deployment.create(settings));
    const ca = await createCa();
    for (const name of ["server", "root", "alice", "guest"]) {
      await writeCertificate(cluster.pathOf(name), ca, {
        name,
        hosts: name === "server" ? SERVER_HOSTS : [],
      });
    }
    const frontend = cluster.deployment.launchFrontend("--tls", "server");
    await waitFor("the frontend serves", () => frontend.output().includes("the frontend listens on"));
    await waitFor("the cluster is created", async () => {
      return (await cluster.deployment.run("new-cluster", "3", "--erase", "--tls", "server")).code === 0;
    });
    return cluster;
  }

  /** Enables authentication. The user alice may read and write the keys that begin with "alice/". */
  async addUsers(): Promise<void> {
    const keys = Buffer.concat([encodeMessage([[1, 2]]), messageOf("", "alice/", "alice0")]);
    await this.auth("RoleAdd", "alice");
    await this.auth("RoleGrantPermission", "alice", keys);
    for (const name of ["root", "alice"]) {
      await this.auth("UserAdd", name, PASSWORD);
      await this.auth("UserGrantRole", name, name);
    }
    await this.auth("AuthEnable");
  }

  /** Calls the service Auth as root. */
  auth(method: string, ...fields: readonly Field[1][]): Promise<Buffer> {
    return this.#answerOf(0, `/etcdserverpb.Auth/${method}`, messageOf(...fields));
  }

  async tokenOf(user: string): Promise<string> {
    const response = new MessageCursor(await this.auth("Authenticate", user, PASSWORD));
    response.find(bytesTag(2));
    return response.text();
  }

  pathOf(name: string): string {
    return join(this.deployment.directory, name);
  }

  /** Returns the PEM texts of a certificate, as `fetch` takes them. */
  pemOf(name: string): Certificate & { readonly ca: string } {
    const read = (file: string): string => readFileSync(this.pathOf(`${name}/${file}`), "utf8");
    return { ca: read("ca.crt"), cert: read("tls.crt"), key: read("tls.key") };
  }

  addressOf(id: number): string {
    return `127.0.0.1:${this.deployment.basePort + id}`;
  }

  /** Returns a client of a server or the frontend, with the certificate of this name. */
  client(id: number, certificate: string): GrpcClient {
    const name = `${id} ${certificate}`;
    const client = this.#clients.get(name) ?? tlsClient(this.addressOf(id), this.pathOf(certificate));
    this.#clients.set(name, client);
    return client;
  }

  leader(): Promise<ServerStatus> {
    return leaderAmong([0, 1, 2], async (id) => {
      const response = await this.#answerOf(id, "/raft.KeyValueStore/Status", messageOf());
      return services.KeyValueStore["Status"]?.responseDeserialize(response) as ServerStatus;
    });
  }

  async close(): Promise<void> {
    for (const client of this.#clients.values()) client.close();
    await this.deployment.close();
  }

  async #answerOf(id: number, path: string, request: Buffer): Promise<Buffer> {
    const { message, error } = await call(this.client(id, "root"), path, request);
    if (message === null) throw new Error(`${path}: ${error?.message}`);
    return Buffer.from(message, "latin1");
  }
}

/** Returns a client with the certificate in `directory`. */
export function tlsClient(address: string, directory: string): GrpcClient {
  const tls = { credentials: new TlsCredentials(clientFilesIn(directory), () => {}), allowsPlain: false };
  return new GrpcClient(address, { maxMessageBytes: Infinity, open: (to) => openTls(to, tls) });
}

/** Encodes a message with the fields 1, 2, 3, … */
export function messageOf(...values: readonly Field[1][]): Buffer {
  return encodeMessage(values.map((value, at) => [at + 1, value]));
}
