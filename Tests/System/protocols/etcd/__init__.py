"""The etcd API, with etcdctl and a real etcd."""
