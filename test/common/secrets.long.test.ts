import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { firstSeed, giveSecrets, rejectingServer, secretsFor, stubLookups } from '../fixtures/secrets.js'

t.setTimeout(fileTimeoutMs)

stubLookups()
const { misplace } = await import('./fixtures/misplace.js')
const { realSubjects } = await import('./fixtures/real-subjects.js')
const { simulatedSubjects } = await import('./fixtures/simulated-subjects.js')
const port = await rejectingServer()

// A secret is also a valid relative path, so some calls create a file or directory with that name.
const [home, folder] = [process.cwd(), await mkdtemp(join(tmpdir(), 'secrets-'))]
process.chdir(folder)
t.teardown(async () => {
  process.chdir(home)
  await rm(folder, { recursive: true, force: true })
})

t.test('no argument or option reveals a secret in the simulator', async (t) => {
  const { leaks, tried } = await misplace(simulatedSubjects, secretsFor(firstSeed, port))
  t.same(leaks, [])
  for (const option of ['work.enqueue#2.dedupe', 'create.Dispatcher#0.queue']) t.ok(tried.includes(option), option)
})

t.test('no argument or option reveals a secret with real sockets and files', async (t) => {
  const { leaks, tried } = await misplace(realSubjects, secretsFor(firstSeed + 1, port))
  t.same(leaks, [])
  for (const option of ['create.Telepathine#0.http.token', 'create.NCServer#0.socketdir']) {
    t.ok(tried.includes(option), option)
  }
})

t.test('no argument or option reveals a secret that the process was given, whatever its shape', async (t) => {
  const secrets = await giveSecrets()
  t.same((await misplace({ ...simulatedSubjects, ...realSubjects }, secrets)).leaks, [])
})
