import t from 'tap'
import { program } from '../../../lib/cli/program.js'
import { socketFolder } from '../../netcluster/fixtures/channels.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { Script } from '../../fixtures/script.js'
import { firstSeed, revealsSecret, secretsFor } from '../../fixtures/secrets.js'
import { telepathine } from '../fixtures/run.js'

t.setTimeout(fileTimeoutMs)

for (const command of program.commands) {
  t.test(`the ${command.name()} command never prints a secret, wherever the secret is passed`, async (t) => {
    const args = [command.name(), String(firstSeed), await socketFolder(t)]
    const script = new Script(t, 'test/cli/fixtures/misplace-all.ts', args)
    script.child.stdin?.end()
    t.equal(await script.ended, 0, script.stderr)
    t.same((JSON.parse(script.stdout) as { leaks: string[] }).leaks, [])
  })
}

t.test('start --sign does not print a private key that was passed instead of its path', async (t) => {
  const pem = secretsFor(firstSeed)[1]!
  const { code, stderr } = await telepathine(t, ['start', ':0', 'apps/shop/worker', '--sign', pem.text])
  t.equal(code, 1)
  t.match(stderr, '-----BEGIN PRIVATE KEY-----…')
  t.notOk(revealsSecret(stderr, pem))
})
