import { CommanderError } from 'commander'
import t, { type Test } from 'tap'
import { warn } from '../../../lib/cli/common/output.js'
import { program } from '../../../lib/cli/program.js'
import { revealsSecret, firstSeed, secretsFor } from '../../fixtures/secrets.js'
import { leakOf, type Mistake, placesIn, runMistake, validArguments } from '../fixtures/misplace.js'

/** Returns a function that parses a command line, without running the command, and resolves to its stderr. */
function parser(t: Test): (mistake: Mistake) => Promise<string> {
  const folder = t.testdir()
  let isOn = true
  t.teardown(() => void (isOn = false))
  for (const command of program.commands) {
    command.hook('preAction', () => {
      if (isOn) throw new CommanderError(0, 'test', 'the action is skipped')
    })
  }
  return (mistake) => stderrOf(() => runMistake(mistake, folder))
}

async function stderrOf(run: () => unknown): Promise<string> {
  let output = ''
  process.stderr.write = (text) => Boolean((output += String(text)))
  try {
    await run()
  } finally {
    Reflect.deleteProperty(process.stderr, 'write')
  }
  return output
}

t.test('parsing never reveals a secret from an argument, option, variable or config file', async (t) => {
  const parse = parser(t)
  const leaks: string[] = []
  let seed = firstSeed
  for (const command of program.commands) {
    for (const place of placesIn(command, validArguments(command, ':1111'))) {
      for (const secret of secretsFor(seed++)) {
        const output = await parse(place(secret.text))
        if (revealsSecret(output, secret)) leaks.push(leakOf(place(secret.text), secret, output))
      }
    }
  }
  t.same(leaks, [])
})

t.test('redacts a value of any format if its position in the command line shows that it is a secret', async (t) => {
  const parse = parser(t)
  const cases: [string[], string][] = [
    [['members', ':1111', '--tokn=hunter-one'], "unknown option '--tokn=…'"],
    [['members', '--answer-timeout', '--token', 'hunter-two'], "argument '--token' is invalid"],
    [['peer', '--cluster', '--token', 'hunter-three'], "value '…' is invalid"],
    [['peer', '--network', 'the-first-passphrase', 'hunter-four-passphrase'], "value '…' is invalid"],
    [['members', 'me:hunter-seven@localhost'], "value '…@localhost' is invalid"],
    [['peer', ':0', '--config', '{"a":"hunter-five"}'], 'cannot read the options in {…'],
    [['peer', ':0', '--config={"a":"hunter-six"}'], 'cannot read the options in {…'],
  ]
  for (const [args, expected] of cases) {
    const output = await parse({ args })
    t.match(output, expected)
    t.notMatch(output, 'hunter')
  }
})

t.test('a short token from the environment is redacted, even if the command fails before it reads it', async (t) => {
  const output = await parser(t)({ args: ['members', 'hunter-8'], env: { TELEPATHINE_TOKEN: 'hunter-8' } })
  t.match(output, "value '…' is invalid")
  t.notMatch(output, 'hunter')
})

t.test('errors still show invalid values that are not secrets', async (t) => {
  const parse = parser(t)
  const path = '/no/such/folder/with/a/long/name/for/the/Options/of/MyService.json'
  t.match(await parse({ args: ['peer', ':0', '--network', 'a-long-passphrase', '--config', path] }), path)
  t.match(await parse({ args: ['peer', ':0', '--grace=twenty-five'] }), "'twenty-five' is invalid")
  t.match(await parse({ args: ['get', '{user:1}:cart', 'a'] }), "'{user:1}:cart' is invalid")
  t.match(await parse({ args: ['peer', ':0', '--graec=25'] }), "unknown option '--graec=25'")
})

t.test('a pagination cursor in a hint is not redacted, even if it looks like a secret key', async (t) => {
  const hint = `add --from=${Buffer.from('customer 1001 of the northern region').toString('base64url')}`
  await parser(t)({ args: ['entities', ':1111', 'name', hint.slice(4, 24)] })
  t.equal(await stderrOf(() => warn(hint)), `telepathine: ${hint}\n`)
})
