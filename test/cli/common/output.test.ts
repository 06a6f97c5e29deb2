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

t.test('JSON output escapes terminal control characters and still round-trips', async (t) => {
  for (const print of [printJSON, printValue]) {
    const json = printed(() => print({ [text]: text }))
    t.notMatch(json, /[\u007f-\u009f\u202e\u2066\u2028]/)
    t.strictSame(JSON.parse(json), { [text]: text })
  }
})

t.test('text and tables escape bidirectional control characters, but keep emoji', async (t) => {
  t.equal(sanitize(text), 'a \\u202e\\u2066\\u2028ü👩‍💻')
  t.equal(
    printed(() => printTable(['A'], [['\u202eb']])),
    'A\n\\u202eb\n',
  )
})
