# Like a cloud's volume, this one can be mounted on any node.
apiVersion: v1
kind: PersistentVolume
metadata:
  name: volume-$uid
spec:
  capacity: { storage: $size }
  accessModes: [ReadWriteOnce]
  storageClassName: disk
  local: { path: $path }
  claimRef: { namespace: $namespace, name: $name, uid: $uid }
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions: [{ key: kubernetes.io/os, operator: Exists }]
