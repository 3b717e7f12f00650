# Three members with TLS, and the agent of a continuous backup. They need the secret raftkv-tls and an image: see docs/kubernetes.md.

# Gives each member its name, such as raftkv-0.raftkv-peers.
apiVersion: v1
kind: Service
metadata:
  name: raftkv-peers
  labels:
    app.kubernetes.io/name: raftkv
spec:
  clusterIP: None
  # A member is ready only when there is a leader, and an election needs the names.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: raftkv
  ports:
    - { name: client, port: 2379 }
    - { name: peer, port: 2380 }
    - { name: metrics, port: 2381 }
---
# One address for clients, which leads to the members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
spec:
  selector:
    app.kubernetes.io/name: raftkv
  ports:
    - { name: client, port: 2379 }
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
---
# Members read the wanted size, and keep the id of their cluster in the ConfigMap raftkv-cluster.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [raftkv], verbs: [get, watch] }
  - { apiGroups: [""], resources: [configmaps], resourceNames: [raftkv-cluster], verbs: [get, watch, update] }
  # Members name the pods that block a rollout.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [raftkv-0, raftkv-1, raftkv-2, raftkv-3, raftkv-4, raftkv-5, raftkv-6]
    verbs: [get]
  # A Role cannot limit this verb to a name.
  - { apiGroups: [""], resources: [configmaps], verbs: [create] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: raftkv }
subjects:
  - { kind: ServiceAccount, name: raftkv }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
spec:
  maxUnavailable: 1
  # Pods that wait must not block the drain of a node.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: raftkv
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
spec:
  serviceName: raftkv-peers
  # After "kubectl scale", change this, too: "kubectl apply" resets the size.
  replicas: 3
  # The first member cannot become ready alone.
  podManagementPolicy: Parallel
  # In a rolling update, a restarted member has this long to catch up before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: raftkv
  template:
    metadata:
      labels:
        app.kubernetes.io/name: raftkv
    spec:
      serviceAccountName: raftkv
      automountServiceAccountToken: true
      # A member beyond the wanted size keeps voting until it is removed.
      terminationGracePeriodSeconds: 60
      # A service named etcd would otherwise set variables that begin with ETCD_, which are flags.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          # Preferred, so that a test cluster with one node runs them, too.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: raftkv
      containers:
        - name: raftkv
          image: raftkv:0.9.0
          command: [raftkv, etcd]
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/raftkv/data
            - --listen-client-urls=https://0.0.0.0:2379
            - --advertise-client-urls=https://$(POD_NAME).raftkv-peers.$(POD_NAMESPACE).svc:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --initial-advertise-peer-urls=https://$(POD_NAME).raftkv-peers.$(POD_NAMESPACE).svc:2380
            - --initial-cluster=raftkv-{n}=https://raftkv-{n}.raftkv-peers.$(POD_NAMESPACE).svc:2380
            # Members join and leave as the size changes. One that has lost its volume gets the data from the others.
            - --stateful-set=raftkv
            # The kubelet has no certificate for its probes. This port serves no keys.
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --cert-file=/run/raftkv-tls/tls.crt
            - --key-file=/run/raftkv-tls/tls.key
            - --trusted-ca-file=/run/raftkv-tls/ca.crt
            - --client-cert-auth
            - --peer-cert-file=/run/raftkv-tls/tls.crt
            - --peer-key-file=/run/raftkv-tls/tls.key
            - --peer-trusted-ca-file=/run/raftkv-tls/ca.crt
            - --peer-client-cert-auth
          # Further flags, as ETCD_ variables. A pod reads them when it starts, and a change restarts no pod.
          envFrom:
            - configMapRef: { name: raftkv, optional: true }
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            # With these, commands in the pod need no flags.
            - { name: ETCDCTL_ENDPOINTS, value: "$(POD_NAME).raftkv-peers.$(POD_NAMESPACE).svc:2380" }
            - { name: ETCDCTL_CACERT, value: /run/raftkv-tls/ca.crt }
            - { name: ETCDCTL_CERT, value: /run/raftkv-tls/tls.crt }
            - { name: ETCDCTL_KEY, value: /run/raftkv-tls/tls.key }
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          # Before its ports open, a member reads its files. This allows ten minutes.
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 2
            failureThreshold: 300
          # Not /readyz: a restart does not help a member that has no leader.
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            requests: { cpu: 200m, memory: 128Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/raftkv }
            - { name: tls, mountPath: /run/raftkv-tls, readOnly: true }
            - { name: temporary, mountPath: /var/tmp }
      volumes:
        - { name: temporary, emptyDir: {} }
        - name: tls
          secret: { secretName: raftkv-tls, defaultMode: 288 } # 0440
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
---
# Copies every write to an archive on its own volume. For one that outlives this Kubernetes cluster, see docs/kubernetes.md.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftkv-backup
  labels:
    app.kubernetes.io/name: raftkv-backup
spec:
  serviceName: raftkv-backup
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: raftkv-backup
  template:
    metadata:
      labels:
        app.kubernetes.io/name: raftkv-backup
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: backup
          image: raftkv:0.9.0
          command: [raftkv, backup, run]
          args:
            - /var/lib/raftkv/archive
            - --address=raftkv-0.raftkv-peers.$(POD_NAMESPACE).svc:2379,raftkv-1.raftkv-peers.$(POD_NAMESPACE).svc:2379,raftkv-2.raftkv-peers.$(POD_NAMESPACE).svc:2379
            - --tls=/run/raftkv-tls
            - --keep=7d
          # The AWS_ variables for an archive in S3.
          envFrom:
            - secretRef: { name: raftkv-backup, optional: true }
          env:
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
          resources:
            requests: { cpu: 100m, memory: 300Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: archive, mountPath: /var/lib/raftkv }
            - { name: tls, mountPath: /run/raftkv-tls, readOnly: true }
            - { name: proofs, mountPath: /var/tmp }
      volumes:
        - { name: proofs, emptyDir: {} }
        - name: tls
          secret: { secretName: raftkv-tls, defaultMode: 288 } # 0440
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: archive
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 60Gi }
