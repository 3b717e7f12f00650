import { KubernetesApi, inClusterConnectionSettings } from "../../kubernetes/api.ts";
import { createSecrets } from "../../kubernetes/secrets.ts";
import { argument, defineCommand, booleanFlag, option } from "../../shared/command.ts";
import { successResult } from "../../shared/result.ts";
import { verbatimTextReader, hostListReader } from "../../shared/values.ts";

/** The timeout of Kubernetes API calls, which must allow for slow admission webhooks. */
const KUBERNETES_API_TIMEOUT_MS = 30_000;

/** An internal command for a Job of the Helm chart, hidden from `raftkv --help`. */
export const chartSecretsCommand = defineCommand({
  name: "chart-secrets",
  summary: "Create the missing Secrets of the Helm chart, from a pod",
  arguments: { name: argument(verbatimTextReader, "The name of the StatefulSet") },
  options: {
    hosts: option("HOSTS", hostListReader, "Create NAME-ca, NAME-client, and NAME-tls for these hosts"),
    password: booleanFlag("Create NAME, with a password for root"),
  },
  async run({ name, hosts, password }) {
    await createSecrets(
      new KubernetesApi({ ...inClusterConnectionSettings(), timeoutMs: KUBERNETES_API_TIMEOUT_MS }),
      { secretNamePrefix: name, certificateHosts: hosts, wantsRootPassword: password },
    );
    return successResult("All Secrets exist.", { ok: true });
  },
});
