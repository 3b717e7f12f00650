/** One member of a test cluster. It runs as `raftkv etcd`, which reads no config.ini. */
import { connect } from "node:net";
import { join } from "node:path";
import { HOST } from "./ports.ts";
import type { SandboxProcess, Sandbox } from "./sandbox.ts";

const HEALTH_TIMEOUT_MS = 1000;

export interface TestMember {
  readonly name: string;
  readonly endpoint: string;
  readonly peerUrl: string;
  /** The port for health checks, which needs neither a certificate nor a user. */
  readonly metricsPort: number;
  /** The member's latest process; null before the first start. */
  child: SandboxProcess | null;
  isPaused: boolean;
}

export async function newMember(sandbox: Sandbox, index: number): Promise<TestMember> {
  return {
    name: `member-${index}`,
    endpoint: `${HOST}:${await sandbox.reservePort()}`,
    peerUrl: `http://${HOST}:${await sandbox.reservePort()}`,
    metricsPort: await sandbox.reservePort(),
    child: null,
    isPaused: false,
  };
}

export function testMemberFlags(
  member: TestMember,
  all: readonly TestMember[],
  directory: string,
  extra: readonly string[],
): string[] {
  const hasTls = extra.some((flag) => /^--?(?:cert-file(?:=.+)?|auto-tls(?:=true)?)$/.test(flag));
  const clientUrl = `${hasTls ? "https" : "http"}://${member.endpoint}`;
  return [
    `--name=${member.name}`,
    `--data-dir=${join(directory, member.name)}`,
    `--listen-client-urls=${clientUrl}`,
    `--advertise-client-urls=${clientUrl}`,
    `--listen-peer-urls=${member.peerUrl}`,
    `--initial-advertise-peer-urls=${member.peerUrl}`,
    `--listen-metrics-urls=http://${HOST}:${member.metricsPort}`,
    `--initial-cluster=${all.map(({ name, peerUrl }) => `${name}=${peerUrl}`).join(",")}`,
    ...extra,
  ];
}

export async function answersLivenessProbe(member: TestMember): Promise<boolean> {
  return (await get(member, "/livez")) !== null;
}

/**
 * Resolves to whether the member serves a linearizable read, which shows that the leader has committed an entry with a
 * majority.
 */
export async function isReady(member: TestMember): Promise<boolean> {
  return (await get(member, "/readyz")) !== null;
}

export async function reportsItselfLeader(member: TestMember): Promise<boolean> {
  return /^etcd_server_is_leader 1$/m.test((await get(member, "/metrics")) ?? "");
}

/**
 * Resolves to the HTTP response if its status is 200, and to null in all other cases. It uses a raw socket to bypass
 * HTTP_PROXY and HTTP mocks.
 */
function get({ metricsPort }: TestMember, path: string): Promise<string | null> {
  return new Promise((resolve) => {
    let response = "";
    const socket = connect(metricsPort, HOST).setEncoding("utf8");
    socket.setTimeout(HEALTH_TIMEOUT_MS, () => socket.destroy());
    socket.on("data", (text: string) => (response += text));
    socket.on("error", () => resolve(null));
    socket.on("close", () => resolve(response.startsWith("HTTP/1.1 200") ? response : null));
    socket.write(`GET ${path} HTTP/1.1\r\nHost: ${HOST}\r\nConnection: close\r\n\r\n`);
  });
}
