extension Grammar {
  /// An HTTP request line without its version, then any headers, then `<body>` and the body.
  static let httpText = #"""
    http = <keyRoute> | <keyRoute> | <keyRoute> | <lockRoute> | <leaseRoute> | <otherRoute>
      | <txnRoute> | <gatewayRoute> | <gatewayRoute> | <gatewayRoute>
    gatewayRoute = POST <json:<etcd>>
    keyRoute = <:GET|GET|HEAD> /v1/<:keys|entries>/<url:<key>><?:?<:local|revision=<revision>>>
      | PUT /v1/keys/<url:<key>><?:?<:ttl=<time>|lease=<lease>|<fence>>><writeHeaders><body><value>
      | PUT /v1/keys/<url:<key>><idempotency><body><value>
      | DELETE /v1/keys/<url:<key>><?:?<fence>><writeHeaders>
      | GET /v1/keys?prefix=<url:<prefix>><?:&values><?:&revision=<revision>><?:&<listOption>>
      | GET /v1/tree?prefix=<url:<prefix>><?:&delimiter=<:/|k|<url:<key>>>><?:&<listOption>>
    listOption = limit=<int> | after=<url:<key>> | local
    fence = lock=<url:<lock>>&fence=<fencingToken>
    time = 30s | 30s | 100ms | 99ms | 2s | 366d | 367d | <int><:s|ms|m|h|d|.5s|>
    writeHeaders = <?:<crlf><condition>><idempotency>
    condition = If-Match: <:*|<int>|"<revision>"> | If-None-Match: *
    idempotency = <?:<crlf>Idempotency-Key: 00000000-0000-4000-8000-00000000000<:0|1|2|3|4|5|6|7>>
    lockRoute = POST /v1/locks/<url:<lock>>?ttl=<time><?:&shared><?:&label=<url:<key>>><idempotency>
      | POST /v1/locks/<url:<lock>>?ttl=15s<?:&wait=<time><last>>
      | <:PUT|DELETE> /v1/locks/<url:<lock>>?fence=<fencingToken>
      | <:GET /v1/locks/<url:<lock>>|GET /v1/locks|DELETE /v1/holders/<url:<lock>>>
    leaseRoute = POST /v1/leases?ttl=<time><idempotency> | <:GET|PUT|PUT|DELETE> /v1/leases/<lease>
    otherRoute = <:GET|GET|HEAD|OPTIONS> /<:|livez|readyz|health|version|metrics>
      | GET /v1/<:status|members|sessions|live<last>|<url:<key>>>
      | GET /v1/watch?prefix=<url:<prefix>>&startRevision=<revision><watchOptions><last>
      | GET /v1/watch?key=<url:<key>><?:<crlf>Last-Event-ID: <revision>><last>
      | GET /livez<:<*:<crlf>A: b>|?<*:a=b&>|<crlf>Origin: <url:<value>>|<crlf>Connection: close>
    watchOptions = <?:&previous><?:&latestOnly>
    txnRoute = POST /v1/txn<idempotency><body>{<?:"if":[<,:<test>>],><branches>}
    branches = "then":[<,:<step>>]<?:,"else":[<,:<step>>]><rare:,"if":<nest:1|[<_>]|{"a":<_>}>>
    test = {"check":<:"present"|"absent">,<k>} | {"check":"value",<k>,<relation>,"value":<v>}
      | {"check":<:"version"|"createRevision"|"revision">,<k>,<relation>,"number":<int>}
      | {"check":"lease",<k>,<relation>,"lease":"<int>"}
      | {"check":"count","prefix":<quote:<prefix>>,<relation>,"number":<int>}
      | {"check":"lock","lock":<quote:<lock>>,"fence":"<fencingToken>"}
    relation = "operator":"<:equal|notEqual|less|lessOrEqual|greater|greaterOrEqual>"
    step = {"op":<:"put"|"put"|"append">,<k>,"value":<v>} | {"op":<:"get"|"get"|"delete">,<k>}
      | {"op":"put",<k>,"value":<v>,<:"ttl":"<time>"|"lease":"<lease>"|"keepTtl":true>}
      | {"op":"increment",<k>,"amount":<int>}
      | {"op":<:"list"|"list"|"deletePrefix">,"prefix":<quote:<prefix>>}
    k = "key":<quote:<key>>
    v = <quote:<value>>
    """#

  /// A method's path, then `<body>` and its messages, as either Protobuf or JSON.
  ///
  /// A field function takes the field's number and its name in JSON.
  static let etcdText = #"""
    etcd = <kvCall> | <kvCall> | <kvCall> | <kvCall> | <leaseCall> | <lockCall> | <otherCall>
      | <stream /etcdserverpb.Watch/Watch watch:<watch>>
    kvCall = <call /etcdserverpb.KV/Range kv/range:<range>>
      | <call /etcdserverpb.KV/Put kv/put:<put>>
      | <call /etcdserverpb.KV/DeleteRange kv/deleterange:<delete>>
      | <call /etcdserverpb.KV/Txn kv/txn:<txn>>
    leaseCall =
      <call /etcdserverpb.Lease/LeaseGrant lease/grant:<int 1 TTL:60|<int>> <?:<int 2 ID:<int>>>>
      | <call /etcdserverpb.Lease/LeaseRevoke lease/revoke:<leaseID>>
      | <stream /etcdserverpb.Lease/LeaseKeepAlive lease/keepalive:<leaseID>>
      | <call /etcdserverpb.Lease/LeaseTimeToLive lease/timetolive:<leaseID> <flag 2 keys:>>
    lockCall = <call /v3lockpb.Lock/Lock lock/lock:<contender> <last>>
      | <call /v3lockpb.Lock/Unlock lock/unlock:<bytes 1 key:<lock>/<hex:<lease>>>>
      | <call /v3electionpb.Election/Campaign election/campaign:<contender> <last>
      <bytes 3 value:<value>>>
      | <call /v3electionpb.Election/Proclaim election/proclaim:<leader> <bytes 2 value:<value>>>
      | <call /v3electionpb.Election/Leader election/leader:<bytes 1 name:<lock>>>
      | <call /v3electionpb.Election/Observe election/observe:<bytes 1 name:<lock>> <last>>
      | <call /v3electionpb.Election/Resign election/resign:<leader>>
    otherCall = <call /etcdserverpb.KV/Compact kv/compaction:<int 1 revision:<revision>>>
      | <call /etcdserverpb.KV/RangeStream kv/range:<range>>
      | <call /etcdserverpb.Lease/LeaseLeases lease/leases:>
      | <call /etcdserverpb.Cluster/MemberList cluster/member/list:<flag 1 linearizable:>>
      | <call /etcdserverpb.Maintenance/Alarm maintenance/alarm:<int 1 action:0|1|2|3>
      <int 2 memberID:<int>> <int 3 alarm:0|1|2>>
      | <call /etcdserverpb.Maintenance/Status maintenance/status:>
      | <call /etcdserverpb.Maintenance/Defragment maintenance/defragment:>
      | <call /etcdserverpb.Maintenance/Hash maintenance/hash:>
      | <call /etcdserverpb.Maintenance/HashKV maintenance/hashkv:<int 1 revision:<revision>>>
      | <call /etcdserverpb.Maintenance/Snapshot maintenance/snapshot:>
      | <call /etcdserverpb.Maintenance/MoveLeader maintenance/transfer-leadership:
      <int 1 targetID:<int>>>
      | <call /etcdserverpb.Auth/AuthStatus auth/status:>
      | <call /etcdserverpb.Auth/Authenticate auth/authenticate:<text 1 name:<user>>
      <text 2 password:<token>>>
      | <call /grpc.health.v1.Health/Check health:> | <call /grpc.health.v1.Health/Watch health:>
      | <call /etcdserverpb.Auth/UserList auth/user/list:>
    keys = <bytes 1 key:<key>> | <bytes 1 key:<prefix>> <bytes 2 range_end:<prefixEnd>>
    range = <keys> <?:<int 3 limit:<int>>> <?:<int 4 revision:<revision>>>
      <?:<int 5 sort_order:0|1|2> <int 6 sort_target:0|1|2|3|4>> <flag 7 serializable:>
      <flag 8 keys_only:> <flag 9 count_only:> <?:<int 10 min_mod_revision:<revision>>
      | <int 11 max_mod_revision:<revision>> | <int 12 min_create_revision:<revision>>
      | <int 13 max_create_revision:<revision>>>
    put = <bytes 1 key:<key>> <bytes 2 value:<value>> <?:<int 3 lease:<lease>>> <flag 4 prev_kv:>
      | <bytes 1 key:<key>> <flag 4 prev_kv:> <flag 5 ignore_value:> <flag 6 ignore_lease:>
    delete = <keys> <flag 3 prev_kv:>
    txn = <?:<list 1 compare:<compare>>> <list 2 success:<operation>>
      <?:<list 3 failure:<operation>>>
    operation = <message 1 request_range:<range>> | <message 2 request_put:<put>>
      | <message 1 request_range:<range>> | <message 3 request_delete_range:<delete>>
      | <message 4 request_txn:<txn>>
      | <nest:<message 2 request_put:<put>> | <message 4 request_txn:<single 2 success:<_>>>>
    compare = <int 1 result:0|1|2|3> <:<int 2 target:0> <int 4 version:<int>>
      | <int 2 target:1> <int 5 create_revision:<revision>>
      | <int 2 target:2> <int 6 mod_revision:<revision>> | <int 2 target:3> <bytes 7 value:<value>>
      | <int 2 target:4> <int 8 lease:<lease>>>
      <:<bytes 3 key:<key>> | <bytes 3 key:<prefix>> <bytes 64 range_end:<prefixEnd>>>
    watch = <create> | <create> | <create> | <message 2 cancel_request:<int 1 watch_id:<int>>>
      | <message 3 progress_request:>
    create = <message 1 create_request:<keys> <?:<int 3 start_revision:<revision>>>
      <flag 4 progress_notify:> <rare:<int 5 filters:0|1|2>> <flag 6 prev_kv:>
      <?:<int 7 watch_id:<int>>> <flag 8 fragment:>>
    leaseID = <int 1 ID:<lease>>
    contender = <bytes 1 name:<lock>> <int 2 lease:0|<lease>|<lease>>
    leader = <message 1 leader:<bytes 1 name:<lock>> <bytes 2 key:<lock>/<hex:<lease>>>
      <int 3 rev:<revision>> <int 4 lease:<lease>>>
    """#

  /// Redis commands, separated by `<body>`, whose arguments are separated by spaces.
  static let redisText = #"""
    redis = <data> | <data> | <data> | <data> | <script> | <script> | <session>
      | <?:WATCH<*: <key>><body>>MULTI<*:<body><:<data>|<data>|<script>>><body><:EXEC|EXEC|DISCARD>
      | SELECT <:1|2|3|<int>><body><:<data>|KEYS *|MGET<*: <user>/k0>><body>SELECT <database>
    data = <string> | <string> | <hash> | <keyspace> | <:<redisList>|<redisSet>|<sortedSet>>
    string = <:GET|GET|GETDEL|STRLEN|INCR|DECR> <key> | <:GETSET|SETNX|APPEND> <key> <value>
      | SET <key> <value><?: <:NX|XX>><?: GET><?: <:KEEPTTL|<expiry>>> | MGET<*: <key>>
      | <:MSET|MSETNX><*: <key> <value>> | GETEX <key><?: <:PERSIST|<expiry>>>
      | <:SETEX|PSETEX> <key> <int> <value> | <:INCRBY|DECRBY> <key> <int>
      | <:<:GETRANGE|SUBSTR> <key> <int> <int>|SETRANGE <key> <:<int>|<size>> <value>>
      | INCRBYFLOAT <key> <float> | SET <key> <value> <:IFEQ|IFNE> <value><?: <expiry>>
      | DELEX <key><?: <:IFEQ|IFNE> <value>> | DELIFEQ <key> <value>
    expiry = <:EX|PX|EXAT|PXAT> <int>
    float = <int> | <int>.<*:9> | <int>e<int> | <:inf|nan|-0|1e308|.5>
    hash = <:HSET|HMSET> <hashKey><*: <key> <value>> | HSETNX <hashKey> <key> <value>
      | <:HGET|HEXISTS|HSTRLEN> <hashKey> <key> | <:HMGET|HDEL> <hashKey><*: <key>>
      | <:HGETALL|HKEYS|HVALS|HLEN> <hashKey> | HINCRBY <hashKey> <key> <int>
      | HINCRBYFLOAT <hashKey> <key> <float> | HRANDFIELD <hashKey><?: <int><?: WITHVALUES>>
      | HSCAN <hashKey> 0<?: MATCH <glob>>
    hashKey = h0 | h1 | h2 | <key>
    redisList = <:LPUSH|RPUSH> <listKey><*: <value>> | <:LPOP|RPOP> <listKey><?: <int>>
      | LLEN <listKey> | LINDEX <listKey> <int> | <:LRANGE|LTRIM> <listKey> <int> <int>
      | LREM <listKey> <int> <value> | <:BLPOP|BRPOP><*: <listKey>> <:0.001|0.01|-1|nan>
    listKey = l0 | l1 | <key>
    redisSet = <:SADD|SREM|SMISMEMBER> <setKey><*: <value>> | SISMEMBER <setKey> <value>
      | <:SCARD|SMEMBERS> <setKey>
    setKey = s0 | s1 | <key>
    sortedSet = ZADD <zsetKey><?: <:NX|XX|GT|LT|CH|INCR>><*: <float> <key>>
      | ZINCRBY <zsetKey> <float> <key> | <:ZREM|ZSCORE|ZRANK> <zsetKey> <key> | ZCARD <zsetKey>
      | <:ZCOUNT|ZREMRANGEBYSCORE> <zsetKey> <float> <float> | ZSCAN <zsetKey> 0<?: MATCH <glob>>
      | <:ZRANGE|ZREVRANGE|ZREMRANGEBYRANK> <zsetKey> <int> <int><?: WITHSCORES>
      | ZRANGEBYSCORE <zsetKey> <float> <float><?: LIMIT <int> <int>>
      | ZINTERSTORE <zsetKey> 2 <zsetKey> <:<zsetKey>|<setKey>><?: WEIGHTS <float> <float>>
    zsetKey = z0 | z1 | <key>
    keyspace = <:DEL|UNLINK|EXISTS|TOUCH><*: <key>> | <:RENAME|RENAMENX|COPY> <key> <key>
      | <:EXPIRE|PEXPIRE|EXPIREAT|PEXPIREAT> <key> <int><?: <:NX|XX|GT|LT>>
      | <:TTL|PTTL|EXPIRETIME|PEXPIRETIME|PERSIST|TYPE> <key> | KEYS <glob>
      | SCAN <:0|<cursor>><?: MATCH <glob>><?: COUNT <int>><?: TYPE <:string|hash>>
      | PUBLISH <key> <value> | <:DBSIZE|DBSIZE|DBSIZE|DBSIZE|FLUSHDB|FLUSHALL<?: ASYNC>>
    glob = * | <prefix>* | <prefix><*:<:*|?|*x|[a-z]|[^k]|\|[>>y
    session = PING<?: <value>> | ECHO <value> | <:TIME|ROLE|INFO|UNWATCH|WAIT <int> <int>>
      | <:SUBSCRIBE<*: <key>>|PSUBSCRIBE<*: <glob>>><:<last>|<body>UNSUBSCRIBE<body>PUNSUBSCRIBE>
      | HELLO <:2|3|3|<int>><?: AUTH <user> <token>><?: SETNAME <key>> | AUTH<?: <user>> <token>
      | CLIENT <:ID|INFO|LIST|GETNAME|SETNAME <key>|SETINFO LIB-NAME <value>>
      | <:CONFIG <:GET <glob>|RESETSTAT>|COMMAND<?: <:COUNT|DOCS|LIST|INFO<*: GET>>>>
      | PUBSUB <:CHANNELS <glob>|NUMSUB<*: <key>>|NUMPAT>
      | SENTINEL <:MASTERS|MYID|<:MASTER|SENTINELS|GET-MASTER-ADDR-BY-NAME> <:roost|<key>>>
      | <:RESET<last>|QUIT<last>|EXEC|CLUSTER INFO|MODULE LIST|<key> <value>>
    script = <:EVAL|EVAL|EVAL|EVAL_RO> <source:<lua>> <scriptArguments>
      | EVAL <source:<lua>> <scriptArguments> | <:EVALSHA|EVALSHA_RO> <sha> <scriptArguments>
      | SCRIPT <:LOAD <source:<lua>>|LOAD <source:<lua>>|EXISTS<*: <sha>>|FLUSH>
    scriptArguments = <:2|2|2|1|<int>> <key> <key><*: <value>>
    """#

  /// A Lua script whose variables `n`, `s`, and `t` mostly keep their types, so that it runs long.
  static let luaText = #"""
    lua = local n, s, t = 1, '<secret>', {1, 'a'} <block> return <:<any>|{s, <any>}>
    block = <*:<statement> >
    statement = n = <number> | s = <text> | t = <table> | t[<:#t + 1|<number>|<text>>] = <any>
      | <redisCall> | <redisCall> | if <boolean> then <block><?:else <block>> end
      | for i = 1, <:3|20|<int>|<size>><?:, <int>> do <block> end
      | for k, v in <:pairs|ipairs>(t) do <block><?:break> end
      | <:while <boolean> do <block> end|repeat <block> until <boolean>>
      | local function f(a) <block> return <:a|<any>|f(a)> end <:f(n)|pcall(f, t)>
      | <:table.insert(t, <?:<number>, ><any>)|table.remove(t<?:, <number>>)>
      | for i = 1, <:8|24|64|<size>> do <growth> end | pcall(<:error|assert>, <any>)
      | <library> | <library> | pcall(function() <library> end)
      | for i = 1, <:3|<size>> do pcall(function() <library> end) end
    library = n = <number> | s = <text> | t = <table> | math.randomseed(<number>)
      | table.sort(t<?:, function(a, b) <:return <boolean>|return a <lt> b|t[1] = a> end>)
      | for w in string.gmatch(<text>, <pattern>) do <:n = n + 1|s = w|break> end
      | <:string|table|math|bit|cjson|cmsgpack|struct|redis>.<member>(<,:<any>>)
    member = rep | format | gsub | byte | concat | insert | sort | random | lshift | encode | decode
      | pack | unpack | call
    pattern = 'a' | <text> | '<?:^><*:<patternItem>><?:$>'
    patternItem = <:.|x|%a|%d|%S|[a-z]|[^x]><?:<:*|+|-|?>> | (<*:<patternItem>>)
      | <:()|%1|%bxy|%f[%w]|%|[|(>
    layout = 'i4' | <text> | '<?:<:<lt>|<gt>|!>><*:<:b|B|h|H|l|L|i<int>|I2|d|f|s|x|c<int>|c0>>'
    growth = s = s .. s | t = {t, t} | t = {t} | t[i] = s | t[s .. i] = i | n = #s:upper()
      | table.insert(t, 1, s) | n = tonumber(s) | redis.sha1hex(s) | redis.call('APPEND', 'k', s)
    redisCall = redis.<:call|pcall|pcall>(<arguments:<data>>)
      | redis.call(<:'GET', KEYS[1]|'SET', KEYS[1], <text>|'MGET', unpack(t)>)
      | redis.<:log(1, s)|setresp(3)|replicate_commands()>
    number = n | <int> | <size> | #s | #t | (<number> <:+|-|*|/|%|^> <number>) | string.len(<text>)
      | math.<:abs|ceil|floor>(<number>) | math.<:max|min>(<number>, <number>)
      | <:math.huge|(0/0)|1e308|0.5|0x7fffffffffffffff|table.getn(t)|select('#', unpack(t))>
      | math.<:sqrt|exp|log>(<number>) | math.<:fmod|pow>(<number>, <number>)
      | math.random(<?:<number><?:, <number>>>) | (tonumber(<text><?:, <number>>) or 0)
      | bit.<:tobit|bnot>(<number>) | bit.<:band|bor|bxor>(<,:<number>>)
      | bit.<:lshift|rshift|arshift>(<number>, <number>)
      | <nest:n|(<_>)|- <_>|1 + <_>|2 ^ <_>|math.abs(<_>)>
    text = s | s | ARGV[1] | KEYS[1] | <arguments:<value>> | (<text> .. <:<text>|<number>>)
      | string.rep(<text>, <:<size>|<number>>) | string.sub(<text>, <number><?:, <number>>)
      | string.<:upper|lower>(<text>) | <:tostring|type>(<any>) | redis.sha1hex(<text>)
      | string.format('%s%%<:%d|%i|%5d>', <text>, <number>) | table.concat(t<?:, <text>>)
      | string.format('%<?:<:-|0|+|#>><?:<int>><?:.<int>><:f|e|g|x|c|q|s>', <:<number>|<text>>)
      | string.char(<,:<:65|<number>>>) | <:cjson.encode|cmsgpack.pack>(<any>)
      | (string.gsub(<text>, <pattern>, <:<text>|'%0%1'|t|function(a) return <any> end>))
      | struct.pack(<layout>, <,:<:<number>|<text>>>)
    table = t | <:KEYS|ARGV> | {<,:<any>>} | {a = <any>, [<number>] = <any>}
      | {unpack(t<?:, <number>, <number>>)} | {select(<number>, table.unpack(t))}
      | redis.<:error_reply|status_reply>(<text>) | <nest:t|{<_>}>
      | {string.byte(<text>, <number>, <number>)} | {next(t<?:, <any>>)}
      | {string.<:find|match>(<text>, <pattern><?:, <number><?:, true>>)}
      | {cjson.decode(<:<text>|cjson.encode(<any>)|'<nest:1|[<_>]|{"a":<_>}>'>)}
      | {cmsgpack.unpack(<:<text>|cmsgpack.pack(<any>)|string.rep('\145', <size>)>)}
      | {struct.unpack(<layout>, <text><?:, <number>>)}
    boolean = n == 1 | <:true|false|nil> | <number> <:<lt>|<gt>=|~=> <number> | s <lt> <text>
      | (<boolean> <:and|or> not <boolean>) | <any> == <any>
    any = n | <number> | <text> | <table> | (<boolean>) | <redisCall>
    """#
}
