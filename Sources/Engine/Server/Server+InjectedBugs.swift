#if INJECTED_BUGS

package import RoostCodec

extension Server {
  package mutating func inject(_ bug: FrontendBug) { context.injectedBug = bug }
}

#endif
