/** Certificates, keys and revocation lists work however an editor has saved them. */
import { expect, test } from "bun:test";
import { loadJwtKeys } from "../../../../src/auth/jwt.ts";
import { fetchBodyOrEmpty } from "../../../../src/net/dialing/http-fetch.ts";
import { parseRevocationLists } from "../../../../src/net/grpc/tls/revoked-serials.ts";
import { temporaryDirectory } from "../../../cli/temporary-directory.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { issue, revocationList, SERVER_HOSTS } from "../../../harness/issued-certificates.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";

for (const encoding of ["utf8", "utf16le"] as const) {
  const saved = (text: string): Buffer => Buffer.from(`\uFEFF${text.replaceAll("\n", "\r\n")}`, encoding);
  const savedFile = async (path: string): Promise<Buffer> => saved(await Bun.file(path).text());

  longTest(`a member and a command use joined PEM files in ${encoding} with byte order marks`, async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const other = await issue(cluster.directory, "other", { isCa: true });
    const issuer = await issue(cluster.directory, "ca", { isCa: true });
    const { path } = await issue(cluster.directory, "member", { issuer, hosts: SERVER_HOSTS });
    const ca = issuer.path;
    await Bun.write(ca, Buffer.concat([await savedFile(other.path), await savedFile(ca)]));
    await Bun.write(path, await savedFile(path));
    const address = cluster.clientAddress(0);
    const urls = [`--listen-client-urls=https://${address}`, `--advertise-client-urls=https://${address}`];
    await cluster.start(0, {
      flags: [...urls, `--cert-file=${path}`, `--key-file=${path}`, `--trusted-ca-file=${ca}`],
    });
    const tls = [`--cacert=${ca}`, `--cert=${path}`, `--key=${path}`];
    expect(await cluster.run("put", "k", "v", "--address", address, ...tls)).toMatchObject({
      code: 0,
      stderr: "",
    });
    const version = () => fetchBodyOrEmpty(address, "/version", { ca, cert: path, key: path });
    await waitFor("the member answers over HTTPS", async () => (await version()).includes("etcdserver"));
  });

  test(`a key for tokens and a revocation list may be in ${encoding} with a byte order mark`, async () => {
    await using directory = await temporaryDirectory();
    const issued = await issue(directory.path, "key", {});
    await Bun.write(issued.path, await savedFile(issued.path));
    const paths = { privateKeyPath: issued.path, publicKeyPath: issued.path };
    const keys = await loadJwtKeys({ kind: "jwt", method: "ES256", lifetimeMs: 0, ...paths });
    expect(keys.verify(keys.sign?.({ username: "root" }) ?? "")).toEqual({ username: "root" });

    const list = await revocationList(issued, [issued]);
    const pem = `-----BEGIN X509 CRL-----\n${list.toString("base64")}\n-----END X509 CRL-----\n`;
    expect(parseRevocationLists(saved(pem))).toEqual(parseRevocationLists(list));
  });
}
