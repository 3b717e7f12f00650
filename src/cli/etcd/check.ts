/**
 * `raftkv etcd --check`: reports the errors that a start with the same flags would hit. It writes no file, takes no
 * lock, and opens no port.
 */
import type { X509Certificate } from "node:crypto";
import { belongsToMember } from "../../auth/member-certificates.ts";
import { readCertificates } from "../../net/grpc/tls/tls-credentials.ts";
import { describeError, RaftKvError } from "../../base/errors.ts";
import { configureLogging } from "../../base/observability/logger.ts";
import { hasEtcdFiles } from "../../etcd-files/member-directory.ts";
import { OsFileSystem } from "../../engine/storage/fs/os-file-system.ts";
import { readClusterVersion } from "../../engine/storage/state-file.ts";
import { whyClusterVersionIsTooOld } from "../../net/old-release.ts";
import {
  checkConversion,
  type ConversionPlan,
  type ConversionFindings,
} from "../../server/lifecycle/steps/conversion-check.ts";
import { booleanFlag, type Parameter } from "../shared/command.ts";
import { UsageError, verdictResult, type FinishedCommand } from "../shared/result.ts";
import { revisionBumpFromFlags } from "../shared/revision-bump.ts";
import { apiOptionsFromFlags } from "./client-limits.ts";
import { dataDirectoryOf } from "./flags.ts";
import { readEtcdSettings } from "./image/image-settings.ts";
import { discoverOwnNameAndUrls } from "./peers/own-identity.ts";
import { readInitialRootPassword, osInterfaceUsingClusterSecret } from "./secrets.ts";
import { checkFirstStartDiscoveryFlags, memberCreationMethodFromEtcdFlags } from "./initial-cluster.ts";
import { checkLogOutputs } from "./log-outputs.ts";
import { checkClientPorts, checkPeerPortAndDetectAuth } from "./ports.ts";
import { warnOfIgnoredSettings } from "./ignored-settings.ts";
import type { EtcdFlags, ParsedEtcdSettings } from "./flag-table.ts";
import { findServerIdInDirectory } from "../../server/lifecycle/facts/read-local.ts";

export const PREFLIGHT_CHECK_FLAG: Parameter<boolean> = booleanFlag(
  "Not in etcd: report what a start with these flags would refuse, and change nothing. etcd may be running",
);

interface StartPlan extends ConversionPlan {
  /** Whether one refusal is the cluster version, which does not keep the process from starting. */
  readonly hasOldVersion?: boolean;
}

const STDERR = 2;
const EMPTY_CONVERSION_PLAN: ConversionPlan = { convertedMembers: null, data: null, isIncomplete: false };

/**
 * Returns whether `arg` is --check. Callers test every argument, even one in the position of a flag's value. Otherwise
 * a mistake such as `--name --check` would really start the member, and convert etcd's data.
 */
export function isDryRunCheckFlag(arg: string): boolean {
  return /^--?check(?:=(?:1|t|true))?$/i.test(arg);
}

/** Runs --check. The exit code is 1 if a start would be refused. Startup warnings go to stderr. */
export async function dryRunStartup(args: readonly string[]): Promise<FinishedCommand> {
  configureLogging("warn", { fileDescriptors: [STDERR], format: "console" });
  const findings: ConversionFindings = { refusals: [], warnings: [] };
  const flagArgs = args.filter((arg) => !isDryRunCheckFlag(arg) && arg !== "--json");
  const given = await runCheckAndRecordRefusal(findings, () => readEtcdSettings(flagArgs, process.env));
  if (given === null) return findingsToCliResult(findings, EMPTY_CONVERSION_PLAN);
  const identity = await runCheckAndRecordRefusal(findings, () =>
    checkFirstStartDiscoveryFlags(given, dataDirectoryOf(given.flags)).then(() =>
      discoverOwnNameAndUrls(given),
    ),
  );
  const withSecret =
    identity &&
    (await runCheckAndRecordRefusal(findings, () => osInterfaceUsingClusterSecret(identity, process.env)));
  const settings = { ...given, flags: identity?.flags ?? given.flags };
  const authenticatesPeers = (await checkFlagsAndDetectPeerAuth(settings, findings)) || withSecret !== null;
  return findingsToCliResult(
    findings,
    (await runCheckAndRecordRefusal(findings, () =>
      checkDataDirectory(settings.flags, authenticatesPeers, findings),
    )) ?? EMPTY_CONVERSION_PLAN,
  );
}

/** Validates the flags, and adds any errors to `findings`. Resolves to whether the peer port requires certificates. */
async function checkFlagsAndDetectPeerAuth(
  settings: ParsedEtcdSettings,
  findings: ConversionFindings,
): Promise<boolean> {
  const { flags } = settings;
  const directory = dataDirectoryOf(flags);
  warnOfIgnoredSettings(settings);
  for (const step of [
    () => checkLogOutputs(flags),
    () => readInitialRootPassword(flags, process.env),
    () => revisionBumpFromFlags(flags),
    () => apiOptionsFromFlags(flags),
  ])
    await runCheckAndRecordRefusal<unknown>(findings, step);
  const needsCertificates = await runCheckAndRecordRefusal(findings, () =>
    checkPeerPortAndDetectAuth(flags, directory),
  );
  await runCheckAndRecordRefusal(findings, () => checkClientPorts(flags, directory));
  if (needsCertificates === true) findings.warnings.push(...peerClientCertificateWarnings(flags));
  return needsCertificates === true;
}

/** A certificate that only calls other members need not name a host, and then lacks the usual sign of a member's. */
function peerClientCertificateWarnings(flags: EtcdFlags): readonly string[] {
  const path = flags["peer-client-cert-file"];
  const [certificate] = certificatesOfFlag(path);
  if (certificate === undefined) return [];
  const isRecognised = belongsToMember(certificate, {
    own: [],
    peerCas: certificatesOfFlag(flags["peer-trusted-ca-file"]),
    clientCas: certificatesOfFlag(
      flags["trusted-ca-file"] ?? (flags["cert-file"] && flags["peer-trusted-ca-file"]),
    ),
    hosts: (flags["initial-advertise-peer-urls"] ?? flags["listen-peer-urls"]).map(({ host }) => host),
    allowedNames: [
      ...(flags["member-names"] ?? []),
      ...(flags["peer-cert-allowed-cn"] ?? []),
      ...(flags["peer-cert-allowed-hostname"] ?? []),
    ],
  });
  if (isRecognised) return [];
  return [
    `the other members refuse ${path}, unless they all use it too: it does not name this member's host, and its CA may also sign clients. ` +
      "Give all members the common names of such certificates in --member-names",
  ];
}

function certificatesOfFlag(path: string | null): readonly X509Certificate[] {
  return path === null ? [] : readCertificates(path);
}

async function checkDataDirectory(
  flags: EtcdFlags,
  authenticatesPeers: boolean,
  findings: ConversionFindings,
): Promise<StartPlan> {
  const [fs, path] = [new OsFileSystem(), dataDirectoryOf(flags)];
  if (await hasEtcdFiles(fs, path)) {
    const directory = {
      fs,
      path,
      walDirectory: flags["wal-dir"],
      forcesNewCluster: flags["force-new-cluster"],
    };
    return checkConversion({ ...directory, authenticatesPeers }, findings);
  }
  const id = await findServerIdInDirectory(fs, path);
  if (id !== null) {
    const version = await readClusterVersion(fs, path, id);
    const tooOld = version === null ? null : whyClusterVersionIsTooOld(version);
    if (tooOld !== null) findings.refusals.push(tooOld);
    findings.warnings.push(
      `${path} has files of RaftKV, so nothing would be converted. "raftkv inspect" checks those`,
    );
    return { ...EMPTY_CONVERSION_PLAN, hasOldVersion: tooOld !== null };
  }
  findings.warnings.push(`${path} has no files of etcd, so nothing would be converted. Is --data-dir right?`);
  const callsOthers = flags["auto-join"] || flags.rejoin || flags["initial-cluster-state"] === "existing";
  if (!callsOthers) await memberCreationMethodFromEtcdFlags(flags, new AbortController().signal);
  return EMPTY_CONVERSION_PLAN;
}

/**
 * Runs one check, and resolves to its result. If the check throws an error that would prevent a start, adds the error
 * to `findings.refusals` and resolves to null.
 */
async function runCheckAndRecordRefusal<T>(
  findings: ConversionFindings,
  step: () => T | Promise<T>,
): Promise<T | null> {
  try {
    return await step();
  } catch (error) {
    const isRefusal =
      error instanceof UsageError ||
      error instanceof RaftKvError ||
      (error instanceof Error && "syscall" in error);
    if (!isRefusal) throw error;
    findings.refusals.push(describeError(error));
    return null;
  }
}

function findingsToCliResult(
  findings: ConversionFindings,
  { convertedMembers, data, isIncomplete, hasOldVersion = false }: StartPlan,
): FinishedCommand {
  // Deduplicate the refusals, because two checks can fail for the same reason.
  const [refusals, warnings] = [[...new Set(findings.refusals)], findings.warnings];
  const members = (convertedMembers?.members ?? []).map(({ id, address, voter }) => ({
    name: Buffer.from(convertedMembers?.attributes.get(id)?.name ?? "", "latin1").toString(),
    address,
    isVoter: voter,
    isThisMember: id === convertedMembers?.serverId,
  }));
  const verdict = isIncomplete
    ? "Nothing that could be checked would be refused."
    : "Nothing would be refused.";
  const refusedVerdict =
    hasOldVersion && refusals.length === 1
      ? "This member is not ready for a rolling upgrade."
      : "This member would not start.";
  const lines = [
    ...members.map(({ name, address, isVoter, isThisMember }) => {
      const role = isVoter ? "a voter, which must take part" : "no vote";
      return `member: ${name || "(never started)"} at ${address}, ${isThisMember ? "this one" : role}`;
    }),
    ...(data === null ? [] : [`data: revision ${data.revision}, ${data.keys} keys, ${data.bytes} bytes`]),
    ...warnings.map((warning) => `warning: ${warning}`),
    ...refusals.map((refusal) => `refused: ${refusal}`),
    refusals.length === 0 ? verdict : refusedVerdict,
  ];
  const json = { refusals, warnings, members, data, isIncomplete };
  return verdictResult(refusals.length === 0, lines.join("\n"), json);
}
