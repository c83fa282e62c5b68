# Two Regions with three pods each. Each Region stays available while one of its pods is down. Before you apply this
# file, create the Secret that holds the nodes' bundles, as described in docs/guides/multi-host.md.
#
# Anyone who can reach these services can use every key. To restrict access, set `credentials = "declared"` in
# topology.toml.
---
# Clients use http://kms-us-east-1 as their KMS endpoint.
apiVersion: v1
kind: Service
metadata: {name: kms-us-east-1, labels: &labels {app: keyrum, region: us-east-1}}
spec:
  selector: *labels
  ports: [{name: http, port: 80, targetPort: api}]
---
# This headless service lets the nodes resolve each other's pod names, even before the pods are ready.
apiVersion: v1
kind: Service
metadata: {name: keyrum-us-east-1, labels: &labels {app: keyrum, region: us-east-1}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: *labels
  ports: [{name: peer, port: 4701}, {name: admin, port: 4801}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: keyrum-us-east-1, labels: &labels {app: keyrum, region: us-east-1}}
spec: {maxUnavailable: 1, selector: {matchLabels: *labels}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: keyrum-us-east-1, labels: &labels {app: keyrum, region: us-east-1}}
spec:
  serviceName: keyrum-us-east-1
  replicas: 3
  # Start the pod ordinals at 1, so that pod keyrum-us-east-1-1 first runs node 1. A pod runs the node in its bundle, so a
  # pod that loses its volume keeps its name and gets a node with a new ID.
  ordinals: {start: 1}
  # Start all pods together, because a Region bootstraps only when all of its nodes are online.
  podManagementPolicy: Parallel
  selector: {matchLabels: *labels}
  template:
    metadata: {labels: *labels}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # With the container's securityContext, this meets the restricted Pod Security Standard.
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: *labels}}
      containers:
        - name: keyrum
          image: keyrum:3.0.0
          command:
            - sh
            - -euc
            - |
              bundle=/bundles/${HOSTNAME#keyrum-}
              [ -e $KEYRUM_DATA/cluster.json ] || keyrum cluster unpack $bundle <$bundle.code
              exec keyrum node --region us-east-1 --config $KEYRUM_DATA/topology.toml --data $KEYRUM_DATA
          env: [{name: KEYRUM_DATA, value: /var/lib/keyrum/node}, {name: KEYRUM_PORT, value: "4601"}]
          ports: [{name: api, containerPort: 4601}, {name: peer, containerPort: 4701}, {name: admin, containerPort: 4801}]
          readinessProbe: {httpGet: {path: /_keyrum/health, port: api}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 2}
          # The liveness probe ignores quorum, disk and clock problems, because restarting the pod fixes none of them.
          livenessProbe: {httpGet: {path: /_keyrum/live, port: api}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          # Allow a long startup, because the port opens only after the node has loaded its data.
          startupProbe: {httpGet: {path: /_keyrum/live, port: api}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 300}
          resources: {requests: {cpu: 100m, memory: 128Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/keyrum}
            - {name: bundles, mountPath: /bundles, readOnly: true}
      volumes:
        # A node needs its bundle only for its first start.
        - {name: bundles, secret: {secretName: keyrum-bundles, optional: true}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
# Clients use http://kms-eu-west-1 as their KMS endpoint.
apiVersion: v1
kind: Service
metadata: {name: kms-eu-west-1, labels: &labels {app: keyrum, region: eu-west-1}}
spec:
  selector: *labels
  ports: [{name: http, port: 80, targetPort: api}]
---
# This headless service lets the nodes resolve each other's pod names, even before the pods are ready.
apiVersion: v1
kind: Service
metadata: {name: keyrum-eu-west-1, labels: &labels {app: keyrum, region: eu-west-1}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: *labels
  ports: [{name: peer, port: 4701}, {name: admin, port: 4801}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: keyrum-eu-west-1, labels: &labels {app: keyrum, region: eu-west-1}}
spec: {maxUnavailable: 1, selector: {matchLabels: *labels}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: keyrum-eu-west-1, labels: &labels {app: keyrum, region: eu-west-1}}
spec:
  serviceName: keyrum-eu-west-1
  replicas: 3
  # Start the pod ordinals at 1, so that pod keyrum-eu-west-1-1 first runs node 1.
  ordinals: {start: 1}
  # Start all pods together, because a Region bootstraps only when all of its nodes are online.
  podManagementPolicy: Parallel
  selector: {matchLabels: *labels}
  template:
    metadata: {labels: *labels}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # With the container's securityContext, this meets the restricted Pod Security Standard.
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: *labels}}
      containers:
        - name: keyrum
          image: keyrum:3.0.0
          command:
            - sh
            - -euc
            - |
              bundle=/bundles/${HOSTNAME#keyrum-}
              [ -e $KEYRUM_DATA/cluster.json ] || keyrum cluster unpack $bundle <$bundle.code
              exec keyrum node --region eu-west-1 --config $KEYRUM_DATA/topology.toml --data $KEYRUM_DATA
          env: [{name: KEYRUM_DATA, value: /var/lib/keyrum/node}, {name: KEYRUM_PORT, value: "4601"}]
          ports: [{name: api, containerPort: 4601}, {name: peer, containerPort: 4701}, {name: admin, containerPort: 4801}]
          readinessProbe: {httpGet: {path: /_keyrum/health, port: api}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 2}
          # The liveness probe ignores quorum, disk and clock problems, because restarting the pod fixes none of them.
          livenessProbe: {httpGet: {path: /_keyrum/live, port: api}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          # Allow a long startup, because the port opens only after the node has loaded its data.
          startupProbe: {httpGet: {path: /_keyrum/live, port: api}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 300}
          resources: {requests: {cpu: 100m, memory: 128Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/keyrum}
            - {name: bundles, mountPath: /bundles, readOnly: true}
      volumes:
        # A node needs its bundle only for its first start.
        - {name: bundles, secret: {secretName: keyrum-bundles, optional: true}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
