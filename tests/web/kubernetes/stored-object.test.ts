import { expect, test } from "bun:test";
import {
  formatObjectFields,
  formatObjectsForDiff,
  parseKubernetesValue,
  valueSummary,
} from "../../../src/web/dashboard/kubernetes/stored-object.ts";

/** What a kube-apiserver has stored in etcd, in base64. */
const VALUES: Record<"secret" | "encrypted" | "pod" | "configMap" | "deployment" | "apiService", string> =
  await Bun.file(`${import.meta.dir}/values.json`).json();

function shown(value: string, isRevealed = false): string {
  const object = parseKubernetesValue(value);
  return object === null
    ? ""
    : `${object.title} (${object.format})\n${formatObjectFields(object, isRevealed)}`;
}

function field(number: number, bytes: string): string {
  const length = [0, 7, 14].map((shift) => 0x80 | ((bytes.length >> shift) & 0x7f));
  return String.fromCharCode(8 * number + 2, ...length, 0) + bytes;
}

const stored = (kind: string, object: string): string =>
  `k8s\0${field(1, field(1, "v1") + field(2, kind))}${field(2, object)}`;

test.each([
  ["pod", "Pod default/web (v1, protobuf)\nmetadata:\n  name: web\n  namespace: default"],
  ["pod", "  containers:\n    name: web\n    image: nginx:1.27\n"],
  ["pod", "status:\n  phase: Pending\n  qosClass: BestEffort"],
  ["pod", "T13:17:29Z\n  labels:\n    app: web\nspec:"],
  ["configMap", "data:\n  colour: grün"],
  ["deployment", "spec:\n  replicas: 3\n  selector:\n    matchLabels:\n      app: web"],
  ["deployment", "    type: RollingUpdate\n    #2:\n      #1:\n        #1: 1\n        #3: 25%"],
  ["apiService", "APIService v1.apps (apiregistration.k8s.io/v1, JSON)"],
  ["apiService", "spec:\n  group: apps"],
  ["encrypted", "provider: aescbc:v1\nkey: key1"],
] as const)("the stored %s shows %j", (name, text) => {
  expect(shown(atob(VALUES[name]))).toContain(text);
});

test("two versions are compared by their fields, unless these do not differ", () => {
  const pod = atob(VALUES.pod);
  expect(formatObjectsForDiff(pod, pod.replace("Pending", "Running"))?.[1]).toContain("phase: Running");
  expect(formatObjectsForDiff(pod, pod.replace("kubectl-run", "kubectl-set"))).toBeNull();
  expect(formatObjectsForDiff("", pod)).toBeNull();
});

test("other values are not taken for objects", () => {
  for (const value of ["", "k8s", "{", '{"kind": "cat"}', '{"kind": 1, "apiVersion": "v1"}', '["kind"]']) {
    expect([parseKubernetesValue(value), valueSummary(value)]).toEqual([null, value]);
  }
});

test("a Secret hides its data and their copy in an annotation, also when it is cut short", () => {
  const json =
    '{"kind":"Secret","apiVersion":"v1","metadata":{"name":"db","namespace":"default"},"data":{"password":"hunter2"}}';
  for (const secret of [atob(VALUES.secret), json]) {
    expect(valueSummary(secret)).toBe("Secret default/db");
    expect(shown(secret)).toContain("data:\n  password: (hidden)");
    expect(shown(secret, true)).toContain("data:\n  password: hunter2");
    for (let end = 0; end <= secret.length; end++) {
      expect(shown(secret.slice(0, end)) + valueSummary(secret.slice(0, end))).not.toContain("hunt");
    }
  }
});

test("a damaged value is shown as far as it can be read", () => {
  const pod = atob(VALUES.pod);
  expect(shown(pod.slice(0, 100))).toStartWith("Pod default/web (v1, malformed protobuf)");
  for (let at = 4; at < pod.length; at += 7) {
    expect(shown(`${pod.slice(0, at)}\xff${pod.slice(at + 1)}`)).toContain("protobuf)");
  }
  expect(shown(stored("Pod", field(1, field(8, `\x08${"\xff".repeat(8)}\x7f`))))).toContain("(not a time)");
});

test("hostile values give few lines, and cannot forge one", () => {
  let deep = "x";
  for (let depth = 0; depth < 2000; depth++) deep = field(2, deep);
  const nested = `{"kind":"A","apiVersion":"v1","a":${"[".repeat(2000)}${"]".repeat(2000)}}`;
  for (const value of [stored("A", deep), nested]) expect(shown(value).split("\n")).toHaveLength(18);
  expect(shown(stored("A", "\x10\x01".repeat(5000))).split("\n")).toHaveLength(1002);
  expect(shown(stored("A".repeat(9000), field(2, "b".repeat(9000)))).length).toBeLessThan(1300);
  expect(shown(String.raw`{"kind":"A\u202e","apiVersion":"v1","metadata":null,"__proto__":"a\nb: c"}`)).toBe(
    "A\\u{202e} (v1, JSON)\nmetadata: null\n__proto__: a\\nb: c",
  );
});
