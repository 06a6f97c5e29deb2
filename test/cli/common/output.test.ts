import sinon from 'sinon'
import t from 'tap'
import { sanitize, printJSON, printTable, printValue } from '../../../lib/cli/common/output.js'

const text = 'a\u009b31m\u007f\u202e\u2066\u2028ü👩‍💻'

function printed(run: () => void): string {
  const write = sinon.stub(process.stdout, 'write').returns(true)
  try {
    run()
    return write.args.map(([chunk]) => String(chunk)).join('')
  } finally {
    write.restore()
  }
}

t.test('JSON keeps its meaning, without characters that steer a terminal', async (t) => {
  for (const print of [printJSON, printValue]) {
    const json = printed(() => print({ [text]: text }))
    t.notMatch(json, /[\u007f-\u009f\u202e\u2066\u2028]/)
    t.strictSame(JSON.parse(json), { [text]: text })
  }
})

t.test('texts and tables show a change of direction as an escape, and keep emoji', async (t) => {
  t.equal(sanitize(text), 'a \\u202e\\u2066\\u2028ü👩‍💻')
  t.equal(
    printed(() => printTable(['A'], [['\u202eb']])),
    'A\n\\u202eb\n',
  )
})
