/** Installs the programs that tests need. As a command, it installs those of `make lint` and `make test`. */
import { join } from "node:path";
import { $ } from "bun";

const DEBIAN_PACKAGES = {
  cargo: "cargo",
  chromium: "chromium",
  curl: "curl",
  fish: "fish",
  // From version 1.21 on, Go fetches the toolchain that a go.mod names.
  go: "golang-go",
  haproxy: "haproxy",
  ip: "iproute2",
  mvn: "maven",
  nft: "nftables",
  openssl: "openssl",
  strace: "strace",
  "systemd-notify": "systemd",
  zsh: "zsh",
} as const;

/** These Debian packages are only unpacked, because installing them starts a server. */
const SERVER_PACKAGES = { nginx: "nginx", prometheus: "prometheus", promtool: "prometheus" } as const;

const CONDA_PACKAGES = {
  grpcurl: "grpcurl",
  helm: "kubernetes-helm",
  "kube-apiserver": "kubernetes-server",
  kubectl: "kubernetes-client",
  minio: "minio-server",
} as const;

/** "root" is the right to mount, and to create network namespaces. */
export type Tool = keyof (typeof DEBIAN_PACKAGES & typeof SERVER_PACKAGES & typeof CONDA_PACKAGES) | "root";

const QUICK_TOOLS: readonly Tool[] = ["go", "fish", "ip", "openssl", "systemd-notify", "zsh"];

const PACKAGES = join(import.meta.dir, "../../../dist/packages");
const AS_ROOT = process.getuid?.() === 0 ? [] : ["sudo", "-n"];
const APT = [
  "env",
  "DEBIAN_FRONTEND=noninteractive",
  "timeout",
  "900",
  "apt-get",
  "-qq",
  "-o",
  "DPkg::Lock::Timeout=300",
];

/** Has the installed tools, and the Bun of the Makefile. */
export const TOOLS_PATH = [
  join(import.meta.dir, "../../../.bun/node_modules/.bin"),
  process.env["PATH"],
  `${PACKAGES}/usr/bin`,
  `${PACKAGES}/usr/sbin`,
  ...Object.values(CONDA_PACKAGES).map((name) => `${PACKAGES}/${name}/bin`),
].join(":");

/** Installs the tools that are missing. Resolves to whether all are there, and names those that are not. */
export async function provide(tools: readonly Tool[]): Promise<boolean> {
  const missing = (): readonly string[] => tools.filter((tool) => !isThere(tool));
  const wanted = missing();
  if (wanted.length === 0) return true;
  process.stdout.write(`installing ${wanted.join(", ")}\n`);
  await $`mkdir -p ${PACKAGES}`;
  const packagesIn = (table: Readonly<Record<string, string>>) => wanted.flatMap((tool) => table[tool] ?? []);
  await installWithApt(packagesIn(DEBIAN_PACKAGES), packagesIn(SERVER_PACKAGES));
  for (const name of packagesIn(CONDA_PACKAGES))
    await $`micromamba create --yes --quiet --prefix ${PACKAGES}/${name} --channel conda-forge ${name}`.nothrow();
  const left = missing();
  if (left.length > 0) process.stderr.write(`missing, and not installable here: ${left.join(", ")}\n`);
  return left.length === 0;
}

function isThere(tool: Tool): boolean {
  if (tool === "root") return Bun.spawnSync(["env", "unshare", "--net", "--mount", "true"]).success;
  if (tool === "chromium" && process.env["CHROMIUM"] !== undefined) return true;
  return Bun.which(tool, { PATH: TOOLS_PATH }) !== null;
}

async function installWithApt(installed: readonly string[], unpacked: readonly string[]): Promise<void> {
  if (installed.length + unpacked.length > 0) await $`${AS_ROOT} ${APT} update`.nothrow();
  for (const name of installed)
    await $`${AS_ROOT} ${APT} install --no-install-recommends ${name} > /dev/null`.nothrow();
  for (const name of new Set(unpacked))
    await $`${APT} download ${name} && dpkg -x ${name}_*.deb . && rm ${name}_*.deb`.cwd(PACKAGES).nothrow();
}

if (import.meta.main && !(await provide(QUICK_TOOLS))) process.exitCode = 1;
