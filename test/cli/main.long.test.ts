import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { Script, projectRoot } from '../fixtures/script.js'

async function telepathine(t: Test, ...args: string[]) {
  const script = new Script(t, 'lib/cli/main.ts', args)
  return { code: await script.ended, stdout: script.stdout, stderr: script.stderr }
}

t.test('prints usage with the list of commands if no command is given', async (t) => {
  const { code, stdout, stderr } = await telepathine(t)
  t.match(stdout, /Usage: telepathine/)
  t.match(stdout, /^ {2}demo /m)
  t.equal(stderr, '')
  t.equal(code, 0)
})

t.test('--help and --version exit with code 0', async (t) => {
  for (const args of [['--help'], ['demo', '--help']]) {
    const { code, stdout } = await telepathine(t, ...args)
    t.match(stdout, /Usage: telepathine/)
    t.equal(code, 0)
  }
  const manifest = JSON.parse(readFileSync(join(projectRoot, 'package.json'), 'utf8')) as { version: string }
  t.match(await telepathine(t, '--version'), { code: 0, stdout: `${manifest.version}\n` })
})

const inArguments = [
  ['send', ':1', 'resize'],
  ['stop', ':1', 'apps\\x\\y'],
  ['start', ':1', 'apps/my app/run'],
]

for (const args of [['dmeo'], ['demo', '--stya'], ['demo', 'more'], ['--nonsense'], [''], ...inArguments]) {
  t.test(`invalid arguments print one line on stderr and exit with code 2: ${JSON.stringify(args)}`, async (t) => {
    const { code, stdout, stderr } = await telepathine(t, ...args)
    t.equal(stdout, '')
    t.match(stderr, /^telepathine: [^\n]+\n$/)
    t.equal(code, 2)
  })
}

t.test('errors redact the password of a URL that was passed in the wrong position', async (t) => {
  const url = `postgres://me:secret@127.0.0.1:1/${'d'.repeat(100)}`
  for (const [shown, ...args] of [
    ['postgres://…', 'sql', url],
    ['postgres://…', 'backup', url, 'copy'],
    ["unknown option '--queue=…'", 'sql', `--queue=${url}`],
  ]) {
    const { stderr } = await telepathine(t, ...args)
    t.match(stderr, shown)
    t.notMatch(stderr, 'secret')
  }
})
