// swift-tools-version: 6.2

import PackageDescription

// The examples use default Swift 6 settings, like a typical package that depends on Roost.
let roost: [Target.Dependency] = [.product(name: "RoostRecipes", package: "roost")]
let node: Target.Dependency = .product(name: "RoostNode", package: "roost")
let http: Target.Dependency = .product(name: "RoostHTTP", package: "roost")

let package = Package(
  name: "examples",
  platforms: [.macOS(.v26)],
  dependencies: [.package(name: "roost", path: "../..")],
  targets: [
    .executableTarget(name: "scheduler", dependencies: roost),
    .executableTarget(name: "cache", dependencies: roost),
    .executableTarget(name: "mailer", dependencies: roost),
    .executableTarget(name: "tour", dependencies: roost),
    .executableTarget(name: "holders", dependencies: roost),
    .executableTarget(name: "embedded", dependencies: [node]),
    .executableTarget(name: "shop", dependencies: roost + [node, http]),
    .executableTarget(name: "ledger", dependencies: roost + [node, http]),
  ]
)
