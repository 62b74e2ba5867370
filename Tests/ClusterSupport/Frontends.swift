package import RoostCodec
import RoostEtcd
import RoostHTTP
import RoostRedis

/// The frontends that `kvd` serves by default.
package let allFrontends: [Frontend] = [.http(routes: [.etcdGateway]), .etcd, .redis]
