import RoostCOpenAPI

/// The description of the HTTP API that is served at `/v1/openapi.json`.
enum OpenAPIDocument {
  /// The contents of `Sources/Frontends/COpenAPI/openapi.json`.
  static let response: HTTPResponse = {
    // SAFETY: The pointer refers to a static constant array of `roost_openapi_byte_count()` bytes.
    let bytes = unsafe [UInt8](
      UnsafeBufferPointer(start: roost_openapi_start(), count: roost_openapi_byte_count())
    )
    return HTTPResponse(encodedJSON: bytes)
  }()
}
