// As writer.py.
const serve = async (remove, store) => {
    for await (const line of require('readline').createInterface({ input: process.stdin })) {
        const [verb, ...keys] = line.split(' ');
        for (const key of keys) {
            const call = verb === 'delete' ? remove(key) : store(key, 'new');
            await call.catch((error) => console.error(verb, key, error));
        }
        console.log('done');
    }
};
