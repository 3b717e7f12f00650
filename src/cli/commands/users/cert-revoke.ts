/** `raftkv cert revoke`, `cert unrevoke` and `cert revoked`: the cluster's table of revoked client certificates. */
import { X509Certificate } from "node:crypto";
import { readFileSync, statSync, type Stats } from "node:fs";
import { join } from "node:path";
import { requireDefined } from "../../../base/assert.ts";
import { describeError, RaftKvError } from "../../../base/errors.ts";
import { escapeUnprintable } from "../../../base/observability/printable.ts";
import { FrontendConnection } from "../../../client/commands/frontend-connection.ts";
import type { Dialer } from "../../../net/dialer.ts";
import { CERTIFICATE_ID_PATTERN } from "../../../net/grpc/tls/certificate-id.ts";
import { pemText } from "../../../net/grpc/tls/tls-pem.ts";
import { nativeRpcDescriptor, type RequestOf, type ResponseOf } from "../../../net/rpc-client.ts";
import type { RevocationArgs, RevokedCertificate } from "../../../net/wire/wire.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { option, optionalArgument } from "../../shared/command.ts";
import { successResult } from "../../shared/result.ts";
import { renderTable } from "../../shared/table.ts";
import { filePathReader, userOrRoleNameReader } from "../../shared/values.ts";
import { UsageError } from "../../shared/result.ts";

const TARGET_ARGUMENTS = {
  certificate: optionalArgument(
    filePathReader,
    'One certificate: its file, a directory of "raftkv cert client", or its id',
  ),
};

const TARGET_OPTIONS = {
  name: option(
    "NAME",
    userOrRoleNameReader,
    "All certificates with this common name that were issued so far",
  ),
};

export const certRevokeCommand = defineClientCommand({
  name: "cert revoke",
  summary: "Refuse a client's certificate, and close its connections",
  details:
    "It holds at all members and frontends, with or without authentication. Calls between members are never affected. " +
    "The command refuses a certificate that a member or the command itself uses.\n\n" +
    'After --name, a new certificate of "raftkv cert client" works at once. That of another CA works if its validity begins ' +
    "after the revocation. If your CA backdates certificates, revoke them one by one.\n\n" +
    "The user's password and tokens stay valid.",
  arguments: TARGET_ARGUMENTS,
  options: TARGET_OPTIONS,
  defaultTimeoutSeconds: 5,
  examples: ["cert revoke alice/", "cert revoke --name alice"],
  async run({ certificate, name, ...connection }) {
    const target = parseTarget(certificate, name);
    const revokedAtMs = Date.now();
    const reply = await callCertificates(connection, "RevokeCertificate", { ...target, revokedAtMs });
    const revocation = requireDefined(reply.revocation, "the reply has the revocation");
    // Other CAs state whole seconds, so a certificate that is issued within this second would count as earlier.
    if (name !== null) await Bun.sleep(Math.max(0, 1001 - (revokedAtMs % 1000) - (Date.now() - revokedAtMs)));
    const note = reply.namesNoUser && name !== null ? "\nno user has this name: check its spelling" : "";
    return successResult(`revoked ${describeRevoked(revocation)}${note}`, {
      ok: true,
      ...revocationJson(revocation),
    });
  },
});

export const certUnrevokeCommand = defineClientCommand({
  name: "cert unrevoke",
  summary: "Take back a revocation",
  arguments: TARGET_ARGUMENTS,
  options: TARGET_OPTIONS,
  defaultTimeoutSeconds: 5,
  examples: ["cert unrevoke alice/", "cert unrevoke --name alice"],
  async run({ certificate, name, ...connection }) {
    const target = parseTarget(certificate, name);
    const { revocation, isRevokedByName } = await callCertificates(connection, "UnrevokeCertificate", target);
    const byName = "the certificate is revoked with all of its name: take that back with --name";
    if (!revocation) {
      const why = isRevokedByName ? byName : 'there is no such revocation: see "raftkv cert revoked"';
      throw new RaftKvError("failedPrecondition", why);
    }
    return successResult(
      `took back the revocation of ${describeRevoked(revocation)}`,
      { ok: true, ...revocationJson(revocation), isRevokedByName },
      isRevokedByName ? byName : null,
    );
  },
});

export const certRevokedCommand = defineClientCommand({
  name: "cert revoked",
  summary: "List the revoked certificates",
  details: 'The id "all" stands for all certificates of the name that were issued before the revocation.',
  defaultTimeoutSeconds: 5,
  async run(connection) {
    const { revocations } = await callCertificates(connection, "ListRevocations", {});
    const all = revocations.map(revocationJson);
    const rows = all.map(({ id, name, revokedAt, expiresAt }) => [
      id ?? "all",
      escapeUnprintable(name ?? "-"),
      revokedAt,
      expiresAt ?? "-",
    ]);
    return successResult(
      rows.length === 0
        ? "no certificate is revoked"
        : renderTable(["ID", "NAME", "REVOKED", "EXPIRES"], rows),
      { revocations: all },
    );
  },
});

function parseTarget(text: string | null, name: string | null): Partial<RevocationArgs> {
  if (text === null && name !== null) return { name };
  if (text === null || name !== null) throw new UsageError("give either one certificate, or --name");
  const id = text.toLowerCase();
  const found = statOrNull(text);
  if (CERTIFICATE_ID_PATTERN.test(id)) {
    if (found === null) return { id };
    throw new UsageError(
      `${text} is both an id and a path: write ./${text} for the path, or run this elsewhere`,
    );
  }
  if (found === null) {
    const hint = `For all certificates of a name, use --name ${text}`;
    throw new UsageError(`${text} is no file, no directory and no id of 20 hexadecimal digits. ${hint}`);
  }
  return { certificate: readCertificate(found.isDirectory() ? join(text, "tls.crt") : text).toString() };
}

function statOrNull(path: string): Stats | null {
  try {
    return statSync(path);
  } catch {
    return null;
  }
}

/** Returns the first certificate of a file in PEM or DER format. A key in the same file is not sent to the cluster. */
function readCertificate(path: string): X509Certificate {
  let bytes: Buffer;
  try {
    bytes = readFileSync(path);
  } catch (error) {
    throw new UsageError(`${path} cannot be read: ${describeError(error)}`);
  }
  try {
    const text = pemText(bytes);
    return new X509Certificate(text.includes("-----BEGIN") ? text : bytes);
  } catch {
    throw new UsageError(`${path} has no certificate`);
  }
}

async function callCertificates<M extends "RevokeCertificate" | "UnrevokeCertificate" | "ListRevocations">(
  {
    address,
    timeout,
    dialer,
  }: { readonly address: string; readonly timeout: number; readonly dialer: Dialer },
  method: M,
  request: RequestOf<"Certificates", M>,
): Promise<ResponseOf<"Certificates", M>> {
  using connection = new FrontendConnection(address, timeout, dialer);
  return await connection.call(nativeRpcDescriptor("Certificates", method), request);
}

function describeRevoked({ id, name, revokedAtMs }: RevokedCertificate): string {
  const holder = escapeUnprintable(name);
  if (id === "") return `all certificates of ${holder} that were issued until ${timeText(revokedAtMs)}`;
  return `the certificate ${id}${name === "" ? "" : ` of ${holder}`}`;
}

function revocationJson({ id, name, revokedAtMs, expiresAtMs }: RevokedCertificate): {
  readonly id: string | null;
  readonly name: string | null;
  readonly revokedAt: string;
  readonly expiresAt: string | null;
} {
  return {
    id: id || null,
    name: name || null,
    revokedAt: timeText(revokedAtMs),
    expiresAt: expiresAtMs === 0 ? null : timeText(expiresAtMs),
  };
}

function timeText(ms: number): string {
  return new Date(ms).toISOString().replace(/\.\d+/, "");
}
