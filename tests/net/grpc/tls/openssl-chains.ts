/** Chains with one unusual key or signature, issued by openssl. */
import { join } from "node:path";
import { $ } from "bun";
import type { CertificateFiles } from "../../../../src/base/config/tls.ts";

interface Link {
  /** Arguments of `openssl genpkey -algorithm`. */
  readonly key?: string;
  readonly isCompressed?: boolean;
  /** Options of `openssl req` for the signature on this certificate. */
  readonly signature?: string;
}

export type ChainProfile = Partial<Record<"root" | "branch" | "leaf", Link>>;

export const HAS_OPENSSL = /^OpenSSL [3-9]/.test(await $`openssl version`.nothrow().text());

export const rsa = (bits: number): string => `RSA -pkeyopt rsa_keygen_bits:${bits}`;
export const curve = (name: string): string => `EC -pkeyopt ec_paramgen_curve:${name}`;
export const pss = (hash: string, salt: string = "digest"): string =>
  `-${hash} -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:${salt}`;

/** Issues a root, an intermediate CA and a leaf for 127.0.0.1, with the names of files that --tls expects. */
export async function issueChain(
  directory: string,
  profile: ChainProfile,
  usage: string = "serverAuth,clientAuth",
): Promise<CertificateFiles> {
  const openssl = (args: string): Promise<unknown> =>
    $`openssl ${args.split(" ").filter(Boolean)}`.cwd(directory).quiet();
  let issuer = "";
  for (const name of ["root", "branch", "leaf"] as const) {
    const { key = curve("P-256"), signature = "", isCompressed = false } = profile[name] ?? {};
    await openssl(
      key === "DSA"
        ? `dsaparam -genkey -noout -out ${name}.key 1024`
        : `genpkey -algorithm ${key} -out ${name}.key`,
    );
    if (isCompressed) await openssl(`ec -in ${name}.key -conv_form compressed -out ${name}.key`);
    const extensions =
      name === "leaf"
        ? `subjectAltName=IP:127.0.0.1 -addext extendedKeyUsage=${usage}`
        : "basicConstraints=critical,CA:TRUE";
    await openssl(
      `req -x509 -config /dev/null -subj /CN=${name} -key ${name}.key -out ${name}.crt -addext ${extensions} ${issuer} ${signature}`,
    );
    issuer = `-CA ${name}.crt -CAkey ${name}.key`;
  }
  await $`cat leaf.crt branch.crt > tls.crt && cat leaf.key > tls.key && cat root.crt > ca.crt`.cwd(
    directory,
  );
  return { cert: join(directory, "tls.crt"), key: join(directory, "tls.key"), ca: join(directory, "ca.crt") };
}
