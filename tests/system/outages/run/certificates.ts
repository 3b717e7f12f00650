/** Gives each member a certificate with its own names. All have every IP address of the pool, so etcd accepts a peer without a lookup. */
import { mkdtemp, rename, symlink } from "node:fs/promises";
import { join } from "node:path";
import { createCa, type CertificateWithKey } from "../../../../src/cli/shared/certificates.ts";
import type { Deployment } from "../../../harness/deployment.ts";
import { writeCertificate } from "../../../harness/issued-certificates.ts";

type CaName = "first" | "second";

export class Certificates {
  readonly #deployment: Deployment;
  readonly #ips: readonly string[];
  readonly #cas: Readonly<Record<CaName, CertificateWithKey>>;
  #trusted: readonly CaName[] = ["first"];

  private constructor(
    deployment: Deployment,
    ips: readonly string[],
    cas: Record<CaName, CertificateWithKey>,
  ) {
    this.#deployment = deployment;
    this.#ips = ips;
    this.#cas = cas;
  }

  /** Also replaces the client's certificate. The client trusts both CAs. */
  static async create(deployment: Deployment, ips: readonly string[]): Promise<Certificates> {
    const first = await createCa();
    const second = await createCa();
    const subject = { commonName: "root", hosts: [] };
    await writeCertificate(
      join(deployment.directory, "root"),
      first,
      subject,
      `${first.cert}\n${second.cert}`,
    );
    return new Certificates(deployment, ips, { first, second });
  }

  /** Applies to the files that are issued afterwards. */
  trustSecondCa(): void {
    this.#trusted = ["first", "second"];
  }

  /** Replaces the member's files at once, through a symbolic link, as Kubernetes does. */
  async issue(n: number, issuer: CaName = "first"): Promise<void> {
    const { directory, network } = this.#deployment;
    const files = await mkdtemp(join(directory, "issued-"));
    const subject = { commonName: `m${n}`, hosts: [network.nameOf(n), `m${n}`, ...this.#ips] };
    await writeCertificate(
      files,
      this.#cas[issuer],
      subject,
      this.#trusted.map((name) => this.#cas[name].cert).join("\n"),
    );
    await symlink(files, `${files}.link`);
    await rename(`${files}.link`, join(directory, `tls-${n}`));
  }

  flags(n: number): readonly string[] {
    return ["", "peer-"].flatMap((side) => [
      `--${side}cert-file=tls-${n}/tls.crt`,
      `--${side}key-file=tls-${n}/tls.key`,
      `--${side}trusted-ca-file=tls-${n}/ca.crt`,
    ]);
  }
}
