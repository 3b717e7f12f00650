/**
 * The protobuf field names of common Kubernetes kinds, taken from generated.proto in k8s.io/api and
 * k8s.io/apimachinery. Kubernetes never reuses a field number. Unknown fields are shown by number.
 */

/** How a field is decoded. "map" is a map of strings, and "quantities" is a map of Kubernetes Quantity values. */
export type KubernetesFieldType =
  "text" | "boolean" | "time" | "map" | "quantities" | "omitted" | ProtobufMessageSchema;

/** Maps each protobuf field number to `[name, type]`. For a string or a number, the entry is just the name. */
export interface ProtobufMessageSchema {
  readonly [number: number]: string | readonly [name: string, shape: KubernetesFieldType];
}

const METADATA_SCHEMA: ProtobufMessageSchema = {
  1: "name",
  2: "generateName",
  3: "namespace",
  5: "uid",
  7: "generation",
  8: ["creationTimestamp", "time"],
  9: ["deletionTimestamp", "time"],
  10: "deletionGracePeriodSeconds",
  11: ["labels", "map"],
  12: ["annotations", "map"],
  13: ["ownerReferences", { 1: "kind", 3: "name", 4: "uid", 5: "apiVersion", 6: ["controller", "boolean"] }],
  14: "finalizers",
  17: ["managedFields", "omitted"],
};

/** The fields shared by all Kubernetes kinds. */
export const COMMON_FIELDS: ProtobufMessageSchema = { 1: ["metadata", METADATA_SCHEMA] };

const CONTAINER_SCHEMA: ProtobufMessageSchema = {
  1: "name",
  2: "image",
  3: "command",
  4: "args",
  6: ["ports", { 1: "name", 2: "hostPort", 3: "containerPort", 4: "protocol" }],
  7: ["env", { 1: "name", 2: "value" }],
  8: ["resources", { 1: ["limits", "quantities"], 2: ["requests", "quantities"] }],
  9: ["volumeMounts", { 1: "name", 2: ["readOnly", "boolean"], 3: "mountPath" }],
  13: "terminationMessagePath",
  14: "imagePullPolicy",
  20: "terminationMessagePolicy",
};

const POD_SPEC_SCHEMA: ProtobufMessageSchema = {
  1: ["volumes", { 1: "name" }],
  2: ["containers", CONTAINER_SCHEMA],
  3: "restartPolicy",
  4: "terminationGracePeriodSeconds",
  6: "dnsPolicy",
  7: ["nodeSelector", "map"],
  8: "serviceAccountName",
  10: "nodeName",
  11: ["hostNetwork", "boolean"],
  19: "schedulerName",
  20: ["initContainers", CONTAINER_SCHEMA],
  22: ["tolerations", { 1: "key", 2: "operator", 3: "value", 4: "effect", 5: "tolerationSeconds" }],
  24: "priorityClassName",
  25: "priority",
  30: ["enableServiceLinks", "boolean"],
  31: "preemptionPolicy",
};

const STATUS_CONDITION_SCHEMA: ProtobufMessageSchema = {
  1: "type",
  2: "status",
  4: ["lastTransitionTime", "time"],
  5: "reason",
  6: "message",
};

const POD_STATUS_SCHEMA: ProtobufMessageSchema = {
  1: "phase",
  2: ["conditions", STATUS_CONDITION_SCHEMA],
  3: "message",
  4: "reason",
  5: "hostIP",
  6: "podIP",
  7: ["startTime", "time"],
  8: ["containerStatuses", { 1: "name", 4: ["ready", "boolean"], 5: "restartCount", 6: "image" }],
  9: "qosClass",
};

const SELECTOR_FIELD = ["selector", { 1: ["matchLabels", "map"] }] as const;
const POD_TEMPLATE_FIELD = ["template", { ...COMMON_FIELDS, 2: ["spec", POD_SPEC_SCHEMA] }] as const;
const REPLICA_SET_SPEC_SCHEMA: ProtobufMessageSchema = {
  1: "replicas",
  2: SELECTOR_FIELD,
  3: POD_TEMPLATE_FIELD,
};

/** The fields of each known Kubernetes type, keyed by "apiVersion kind". */
export const FIELDS_BY_KIND: ReadonlyMap<string, ProtobufMessageSchema> = new Map<
  string,
  ProtobufMessageSchema
>([
  ["v1 Pod", { 2: ["spec", POD_SPEC_SCHEMA], 3: ["status", POD_STATUS_SCHEMA] }],
  ["v1 ConfigMap", { 2: ["data", "map"], 3: ["binaryData", "map"], 4: ["immutable", "boolean"] }],
  ["v1 Secret", { 2: ["data", "map"], 3: "type", 4: ["stringData", "map"], 5: ["immutable", "boolean"] }],
  ["v1 Namespace", { 2: ["spec", { 1: "finalizers" }], 3: ["status", { 1: "phase" }] }],
  [
    "v1 Service",
    {
      2: [
        "spec",
        {
          1: ["ports", { 1: "name", 2: "protocol", 3: "port", 5: "nodePort" }],
          2: ["selector", "map"],
          3: "clusterIP",
          4: "type",
        },
      ],
    },
  ],
  [
    "v1 Node",
    {
      2: [
        "spec",
        {
          1: "podCIDR",
          3: "providerID",
          4: ["unschedulable", "boolean"],
          5: ["taints", { 1: "key", 2: "value", 3: "effect" }],
        },
      ],
      3: [
        "status",
        {
          1: ["capacity", "quantities"],
          2: ["allocatable", "quantities"],
          4: ["conditions", STATUS_CONDITION_SCHEMA],
          5: ["addresses", { 1: "type", 2: "address" }],
        },
      ],
    },
  ],
  [
    "v1 Event",
    {
      2: ["involvedObject", { 1: "kind", 2: "namespace", 3: "name", 4: "uid", 5: "apiVersion" }],
      3: "reason",
      4: "message",
      5: ["source", { 1: "component", 2: "host" }],
      6: ["firstTimestamp", "time"],
      7: ["lastTimestamp", "time"],
      8: "count",
      9: "type",
      10: ["eventTime", "time"],
    },
  ],
  [
    "apps/v1 Deployment",
    {
      2: [
        "spec",
        {
          ...REPLICA_SET_SPEC_SCHEMA,
          4: ["strategy", { 1: "type" }],
          6: "revisionHistoryLimit",
          9: "progressDeadlineSeconds",
        },
      ],
      3: [
        "status",
        {
          1: "observedGeneration",
          2: "replicas",
          3: "updatedReplicas",
          4: "availableReplicas",
          7: "readyReplicas",
        },
      ],
    },
  ],
  [
    "apps/v1 ReplicaSet",
    { 2: ["spec", REPLICA_SET_SPEC_SCHEMA], 3: ["status", { 1: "replicas", 4: "readyReplicas" }] },
  ],
  [
    "apps/v1 StatefulSet",
    { 2: ["spec", REPLICA_SET_SPEC_SCHEMA], 3: ["status", { 2: "replicas", 3: "readyReplicas" }] },
  ],
  [
    "apps/v1 DaemonSet",
    {
      2: ["spec", { 1: SELECTOR_FIELD, 2: POD_TEMPLATE_FIELD }],
      3: ["status", { 3: "desiredNumberScheduled", 4: "numberReady" }],
    },
  ],
  [
    "coordination.k8s.io/v1 Lease",
    {
      2: [
        "spec",
        {
          1: "holderIdentity",
          2: "leaseDurationSeconds",
          3: ["acquireTime", "time"],
          4: ["renewTime", "time"],
          5: "leaseTransitions",
        },
      ],
    },
  ],
]);
