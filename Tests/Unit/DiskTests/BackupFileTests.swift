import RoostDisk
import Testing

@Suite struct BackupFileTests {
  @Test func rejectsUnrelatedFileByItsHeader() {
    let error = #expect(throws: BackupFile.ReadError.self) { try BackupFile(at: #filePath).check() }
    #expect(error?.description.contains("is not a Roost backup") == true)
  }
}
