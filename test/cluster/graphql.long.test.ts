/** Tests the GraphQL recipe in docs/recipes.md with other messages than its own example sends. */
import t, { type Test } from 'tap'
import { GuideRunner } from '../fixtures/guide-runner.js'
import { readPage } from '../fixtures/markdown.js'

const recipe = readPage('docs/recipes.md').blocks.find(({ code }) => code.includes('createYoga'))!

/**
 * Subscribes on the recipe's server, runs `publishing`, and only then reads the subscription. The program prints the
 * number of messages received, or "disconnected".
 */
async function check(t: Test, publishing: string, prints: string): Promise<void> {
  // Make the field nullable, so that Yoga doesn't log an error for a null message.
  const server = recipe.code.slice(0, recipe.code.indexOf('const stops')).replace('posted: String!', 'posted: String')
  const code = `${server}
const stop = await startServer(9000, [])
const { body } = await fetch('http://127.0.0.1:9000/graphql?query=subscription{posted}', {
  headers: { accept: 'text/event-stream' },
})
const texts = body.pipeThrough(new TextDecoderStream())
const publisher = await new Telepathine(0, [':9000']).start().joined()
const publish = (message) => pubsub(publisher).publish('posts', message)
${publishing}
await publish({ posted: 'last' })
let received = ''
try {
  for await (const text of texts) if ((received += text).endsWith('"last"}}\\n\\n')) break
  console.log(received.match(/"data":{"posted"/g)?.length)
} catch {
  console.log('disconnected')
}
await Promise.all([stop(), publisher.stop()])
`
  const runner = await GuideRunner.create(t)
  await runner.follow({ ...recipe, code, prints })
  await runner.leave()
}

t.test('a subscriber receives every message of a burst', async (t) => {
  await check(t, `for (let i = 1; i < 9_999; i++) void publish({ posted: 'more' })`, '9999\n')
})

t.test('a subscriber that falls too far behind is disconnected', async (t) => {
  await check(t, `for (let i = 0; i < 20_000; i++) await publish({ posted: 'x'.repeat(2_000) })`, 'disconnected\n')
})

t.test('publishing null does not end a subscription', async (t) => {
  await check(t, 'await publish(null)', '2\n')
})
